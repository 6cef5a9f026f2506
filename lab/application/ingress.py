"""Configures a real nginx as ingress-nginx does by default: the same timeouts, keep-alive and three tries.

As there, Lua balances the requests round-robin over pod addresses, and reads these once a second.  So a
change of the pods needs no reload, and the pooled connections stay.  `slices.py` writes the addresses.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from string import Template
from typing import Final

from lab.application.server import PORT
from lab.errors import NotPossible

MODULES: Final = Path("/usr/lib/nginx/modules")
_CONFIGURATION: Final = Template("""
load_module $modules/ndk_http_module.so;
load_module $modules/ngx_http_lua_module.so;
daemon off;
master_process off;
pid nginx.pid;
error_log stderr warn;
events { worker_connections 4096; }
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    scgi_temp_path scgi;
    uwsgi_temp_path uwsgi;
    lua_package_path "/usr/share/lua/5.1/?.lua;;";
    init_by_lua_block { backends = { addresses = {}, turn = 0 } }
    init_worker_by_lua_block {
        local function read_addresses()
            local addresses = {}
            for line in io.lines("$addresses") do table.insert(addresses, line) end
            backends.addresses = addresses
        end
        read_addresses()
        ngx.timer.every(1, read_addresses)
    }
    upstream application {
        server 0.0.0.1;  # a placeholder, which the balancer replaces
        balancer_by_lua_block {
            if #backends.addresses == 0 then return ngx.exit(ngx.ERROR) end
            local balancer = require("ngx.balancer")
            backends.turn = backends.turn % #backends.addresses + 1
            balancer.set_more_tries(1)
            balancer.set_current_peer(backends.addresses[backends.turn], $port)
        }
        keepalive 320;
        keepalive_requests 10000;
        keepalive_timeout 60s;
    }
    server {
        listen [::]:$port ipv6only=off;
        keepalive_timeout 75s;
        location / {
            proxy_pass http://application;
            proxy_http_version 1.1;
            proxy_set_header Connection "";
            proxy_connect_timeout 5s;
            proxy_read_timeout 60s;
            proxy_send_timeout 60s;
            proxy_next_upstream error timeout;
            proxy_next_upstream_timeout 0;
            proxy_next_upstream_tries 3;
        }
    }
}
""")


def find_nginx() -> str:
    """Return the path of nginx.  Raises NotPossible if it or its Lua module is missing."""
    program = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    if program is None or not (MODULES / "ngx_http_lua_module.so").exists():
        raise NotPossible("nginx with Lua is not installed (Debian packages nginx, libnginx-mod-http-lua)")
    return program


def prepare_nginx(directory: Path, addresses: Path) -> list[str]:
    """Write the configuration into a directory, and return the command line of nginx.

    `addresses`: the file with the addresses of the pods, one in each line.  It must exist.
    """
    directory.mkdir(parents=True, exist_ok=True)
    text = _CONFIGURATION.substitute(modules=MODULES, addresses=addresses, port=PORT)
    (directory / "nginx.conf").write_text(text, encoding="utf-8")
    return [find_nginx(), "-e", "stderr", "-p", str(directory), "-c", "nginx.conf"]
