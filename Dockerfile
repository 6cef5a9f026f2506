# Crier's image: controller, speaker and the `crier` command.  docker build --target crier --build-arg SOURCE_DATE_EPOCH=... -t crier:0.2.0 .
# hack/rootfs.py does all of the work.  The tests run it, too.
# The target `demo` is the failover demo (docs/start/demo.md).

# The base image only builds: no file of it gets into the result.  docs/internals/building.md says how to pin its digest.
ARG BASE=docker.io/library/debian:trixie-slim
ARG DEMO_BASE=docker.io/library/python:3.14-slim-trixie
ARG BUILDPLATFORM
# This stage runs on the builder's architecture, and only unpacks the packages of the target's. So it needs no QEMU.
# Docker's legacy builder and buildah 1.28 do not define BUILDPLATFORM and TARGETARCH; the scripts in hack/ pass them.
FROM --platform=${BUILDPLATFORM:-linux} ${BASE} AS build
RUN apt-get -q update \
    && apt-get -q install -y --no-install-recommends ca-certificates python3 python3-pip
COPY . /src
ARG SOURCE_DATE_EPOCH=0
ARG TARGETARCH
RUN python3 /src/hack/rootfs.py ${TARGETARCH:+--arch=$TARGETARCH} /rootfs

FROM scratch AS crier
COPY --from=build /rootfs /
# The controller needs no more; the speaker's manifest says that it is root, and lists its capabilities.
USER 65534:65534
CMD ["/usr/bin/crier", "--help"]

# docker build --target demo -t crier-demo . && docker run --rm -it --privileged crier-demo
FROM ${DEMO_BASE} AS demo
COPY . /src
RUN bash /src/hack/setup.sh demo && rm -rf /var/lib/apt/lists /root/.cache
WORKDIR /
ENTRYPOINT ["/src/.venv/bin/crier", "demo", "--report-dir", "/report"]

# Without --target, the result is Crier's image, too.  But without BuildKit, Docker then builds the demo on the way.
FROM crier
