"""NO_PROXY means what it means to Go."""

import pytest

from crier.kube.proxies import choose_proxy


@pytest.mark.parametrize(
    ("server", "covering", "others"),
    [
        (
            "api.corp.test",
            "* corp.test .corp.test *.corp.test API.corp.test:443",
            "orp.test corp.test:80 api *test",
        ),
        ("corp.test:6443", "corp.test test:6443", ".corp.test *.corp.test corp.test:443 :6443"),
        ("192.0.2.1", "192.0.2.1 192.0.2.9/24 192.0.2.1:443", "2.1 .2.1 192.0.2.1:80 192.0.2.* ::/0"),
        (
            "[2001:db8::443]",
            "2001:db8:0::443 2001:db8::/32 [2001:db8::443]:443",
            "[2001:db8::443]:80 2001:db8::",
        ),
    ],
)
def test_no_proxy(server, covering, others):
    for entry in (*covering.split(), *others.split()):
        proxy = choose_proxy(f"https://{server}", {"https_proxy": "proxy:3128", "no_proxy": f"a,, {entry}"})
        assert (proxy and proxy.url) == (None if entry in covering.split() else "http://proxy:3128"), entry
