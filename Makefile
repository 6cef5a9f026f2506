.DEFAULT_GOAL := help
PY := .venv/bin/python
# The programs of bench/ that need no arguments.
BENCH := whole_failure failover frames connection_events connection_cost connection_lists balance egress symmetric routed_failover \
	routed_outages routed_power_off dead_node hiccups illnesses ordinary_days \
	api_server_vip migration controller speaker_cost pod_memory scale detection memberlist_peers bgp frr scaling
export PATH := $(CURDIR)/.venv/bin:$(PATH):/usr/sbin:/sbin
# The tests start Python hundreds of times.  Without cached bytecode, each start compiles all modules again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help setup demo demo-svg test quick mutants test-extended test-system test-all test-bare test-kernels test-long test-cluster lint bench image release generate hashes clean

help:  ## this list
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 16

setup:  ## install everything the other targets need (Debian packages, .venv)
	@hack/setup.sh

demo:  ## the failover demo on a LAN of network namespaces; ARGS="--nodes 5" passes options
	@bash hack/demo.sh $(ARGS)

demo-svg:  ## record the README's animation, docs/images/demo.svg, from a real run on an idle machine
	@$(MAKE) --no-print-directory demo ARGS="--record docs/images/demo.svg $(ARGS)"

test:  ## the tests that need no Go program and no luck, and a short demo; ARGS="-k name" passes options to pytest
	@hack/setup.sh test
	@$(PY) hack/tests.py test $(ARGS)

quick:  ## only the tests that mirror the changed files
	@hack/setup.sh test
	@tests=$$($(PY) hack/mirrored_tests.py) && $(PY) hack/tests.py test $$tests $(ARGS)

mutants:  ## plant mistakes in the changed lines, and print those that the tests miss; ARGS=FOLDER mutates a folder
	@hack/setup.sh test
	@PYTHONHASHSEED=0 $(PY) hack/mutants.py $(ARGS)

test-extended:  ## the further seeds, examples and large sizes of the tests of make test
	@hack/setup.sh test
	@$(PY) hack/tests.py extended $(ARGS)

test-bare:  ## the README's make demo and make test on a new, minimal Debian
	@hack/bare.sh forky 'make demo && test -s demo-report/failover.pcap && make test ARGS=--no-skips'

test-system: setup  ## the tests with real programs: API server, Helm, routers, gossip peers, labs, image, updates, kernels
	@$(PY) hack/tests.py system $(ARGS)

test-all: setup  ## test, test-extended and test-system
	@$(PY) hack/tests.py test,extended,system $(ARGS)

test-kernels:  ## the BPF program on all of Debian's kernels, also for arm64; part of test-long
	@hack/setup.sh long
	@$(PY) -m pytest -q -n0 -rP -m "system or not system" tests/e2e/kernels $(ARGS)

test-long:  ## hours: further and new seeds, variants, mutants, old releases, all kernels and Pythons, the newest Kubernetes, random faults, bench/; PARTS=... selects some
	@hack/setup.sh long
	@hack/long.sh "$(or $(PARTS),extended seeds mutants marked)" $(ARGS)

test-cluster: setup  ## install, test, update and uninstall Crier on the cluster of KUBECONFIG; IMAGE=... names the image
	@CRIER_TEST_CLUSTER=yes $(PY) -m pytest -n0 -x $(if $(ARGS),$(ARGS),tests/e2e/cluster)

lint:  ## ruff, mypy --strict, import contracts, terminology
	@hack/setup.sh test
	ruff check .
	ruff format --check .
	mypy
	lint-imports
	$(PY) hack/prose.py

bench: setup  ## measurements, side by side with the peers; takes hours, and BENCH="bgp detection" selects some
	@for name in $(BENCH); do echo "== $$name"; $(PY) bench/$$name.py $(ARGS) || exit 1; done

generate:  ## compile the BPF programs; write the chart's schema and the references in docs/
	@hack/setup.sh generate
	@$(PY) hack/bpf.py
	@$(PY) hack/values_schema.py
	@$(PY) hack/reference.py

image:  ## the image, and manifests in dist/; IMAGE=... pushes it there, LOAD="ssh -l root" loads it into each node
	@bash hack/setup.sh image
	@python3 hack/deliver.py $(if $(IMAGE),--image "$(IMAGE)") $(if $(LOAD),--load "$(LOAD)") $(if $(ARCH),--arch "$(ARCH)") dist

release:  ## everything for a release page, in dist/; IMAGE=... says where the image will be, URL=... the repository
	@hack/setup.sh release
	@rm -rf dist
	@$(PY) hack/release.py $(if $(IMAGE),--image $(IMAGE)) $(if $(URL),--url $(URL)) $(ARGS) dist

hashes:  ## look up the hashes of the image's Python packages, after a change of their versions
	@hack/setup.sh test
	@$(PY) hack/hashes.py

clean:  ## remove what setup, tests and the demo left in the tree
	rm -rf .venv build dist *.egg-info demo-report .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache .mutants_cache .prose_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
