"""Lets connections to the API server accept the certificates that kubectl accepts."""

from __future__ import annotations

import ssl
from typing import Any

import urllib3
from urllib3.util import create_urllib3_context, resolve_cert_reqs


def verify_like_kubectl(manager: urllib3.PoolManager) -> urllib3.PoolManager:
    """Turn off `VERIFY_X509_STRICT` in a manager, and return it.  Chain, dates and name are still verified.

    The flag is the default from Python 3.13 on.  It refuses a CA without key usage, as MicroK8s made them.
    Each connection gets a context of its own, because urllib3 loads the current certificate files into it,
    which is not safe while other threads use it.
    """
    pool: Any = manager.pool_classes_by_scheme["https"]  # a SOCKS proxy has its own classes

    class HTTPSConnection(pool.ConnectionCls):  # type: ignore[misc]
        def connect(self) -> None:
            self.ssl_context = create_urllib3_context(cert_reqs=resolve_cert_reqs(self.cert_reqs))
            self.ssl_context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            if not self.ca_certs and not self.ca_cert_data:
                self.ssl_context.load_default_certs()
            super().connect()

    class HTTPSConnectionPool(pool):  # type: ignore[misc]
        ConnectionCls = HTTPSConnection

    manager.pool_classes_by_scheme = {**manager.pool_classes_by_scheme, "https": HTTPSConnectionPool}
    return manager
