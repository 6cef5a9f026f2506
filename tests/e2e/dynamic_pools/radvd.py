"""Runs a real radvd on the router of a home network."""

from __future__ import annotations

from tests.e2e.dynamic_pools.home import Home


def configure_radvd(home: Home, preferred: str, deprecated: str = "") -> str:
    """Write a configuration with radvd's default intervals and lifetimes, and return its path."""
    prefixes = f"prefix {preferred}/64 {{}};"
    if deprecated:
        prefixes += f"prefix {deprecated}/64 {{ AdvPreferredLifetime 0; }};"
    file = home.directory / "radvd.conf"
    file.write_text(f"interface eth0 {{ AdvSendAdvert on; {prefixes} }};\n")
    return str(file)


def start_radvd(home: Home, prefix: str) -> None:
    files = "--config", configure_radvd(home, prefix), "--pidfile", str(home.directory / "radvd.pid")
    home.start_on_router("radvd", "radvd", "--nodaemon", "--logmethod", "stderr", *files)
