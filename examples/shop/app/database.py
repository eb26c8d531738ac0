"""The connection to PostgreSQL."""

from pathlib import Path

from pg8000.native import Connection


def connect(timeout):
    """Open a connection that waits at most timeout seconds for each answer, or forever with None."""
    password = Path("/run/secrets/db-password").read_text().rstrip("\n")
    return Connection(host="db", database="shop", user="shop", password=password, timeout=timeout)
