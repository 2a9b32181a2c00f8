"""An ordinary application, which reaches its database and its cache by name."""

import os
import socket

from psycopg_pool import ConnectionPool

pool = ConnectionPool(os.environ["DATABASE_URL"], min_size=2, kwargs={"autocommit": True})


def query():
    try:
        with pool.connection() as conn:
            return str(conn.execute("SELECT 1").fetchone()[0])
    except Exception:
        pool.check()  # replaces the connections that a restart has broken
        raise


def ping():
    with socket.create_connection(("cache", 6379)) as conn:
        conn.sendall(b"PING\r\n")
        return conn.makefile().readline().strip()


def app(environ, start_response):
    environ["wsgi.input"].read()
    body = {"/db": query, "/cache": ping}.get(environ["PATH_INFO"], lambda: "healthy")()
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [body.encode()]
