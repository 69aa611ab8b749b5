"""A visit counter. libpq finds the database by the variables PGHOST, PGUSER and PGDATABASE."""

import os
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2

PASSWORD = Path(os.environ["CREDENTIALS_DIRECTORY"], "db-app").read_text(encoding="utf-8")


def count_visit() -> int:
    with closing(psycopg2.connect(password=PASSWORD)) as database, database, database.cursor() as cursor:
        cursor.execute("create table if not exists visits (id integer generated always as identity)")
        cursor.execute("insert into visits default values returning id")
        [(number,)] = cursor.fetchall()
        return int(number)


class Page(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path != "/":
            self.send_error(404)
            return
        body = f"Hello! You are visitor {count_visit()}.\n".encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer((os.environ["ADDRESS"], int(os.environ["PORT"])), Page).serve_forever()
