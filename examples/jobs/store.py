"""Keeps the runs of jobs in SQLite. It takes each run once, and none with an older token than the last."""
import json
import os
import sqlite3
import socket
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

JOBS, RUNS_A_SECOND = int(os.environ.get("JOBS", "100")), float(os.environ.get("RUNS_A_SECOND", "1"))
begun = time.monotonic()
lock = threading.Lock()
store = sqlite3.connect(os.environ.get("FILE", ":memory:"), check_same_thread=False, isolation_level=None)
store.executescript("""
    CREATE TABLE IF NOT EXISTS jobs (job TEXT PRIMARY KEY, number INTEGER, token INTEGER);
    CREATE TABLE IF NOT EXISTS runs
        (job TEXT, number INTEGER, token INTEGER, pod TEXT, began REAL, ended REAL, taken INTEGER);
    CREATE INDEX IF NOT EXISTS by_job ON runs (job, taken, number);
""")
store.executemany("INSERT OR IGNORE INTO jobs VALUES (?, 0, 0)", [(f"job-{number}",) for number in range(JOBS)])
IN_A_ROW = "FROM runs a JOIN runs b ON a.job = b.job AND a.taken = 1 AND b.taken = 1 AND b.number = a.number + 1"
REPORT = {
    "runs": "SELECT COUNT(*) FROM runs WHERE taken = 1",
    "tooLate": """SELECT COUNT(*) FROM runs a JOIN runs b ON a.job = b.job AND a.number = b.number
                  AND a.taken = 0 AND b.taken = 1 AND a.token < b.token""",
    "overlaps": f"SELECT COUNT(*) {IN_A_ROW} AND b.began < a.ended",
    "tokensThatWentBack": f"SELECT COUNT(*) {IN_A_ROW} AND b.token < a.token",
}


def take(run):
    """Whether it is the next run of its job, with a token that is not too old."""
    taken = store.execute("""UPDATE jobs SET number = :number, token = :token
                             WHERE job = :job AND number = :number - 1 AND token <= :token""", run).rowcount
    values = {**run, "taken": taken}
    store.execute("INSERT INTO runs VALUES (:job, :number, :token, :pod, :began, :ended, :taken)", values)
    return taken


def due():
    """The next run of each job that is due; missed ones come first."""
    return dict(store.execute("SELECT job, number + 1 FROM jobs WHERE number + 1 <= ?",
                              [(time.monotonic() - begun) * RUNS_A_SECOND]))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        with lock:
            if self.path == "/due":
                self.answer(200, due())
            elif self.path.startswith("/runs/"):
                query = "SELECT pod, began FROM runs WHERE taken = 1 AND job = ? ORDER BY number DESC LIMIT 1000"
                self.answer(200, store.execute(query, [self.path.removeprefix("/runs/")]).fetchall())
            else:
                self.answer(200, {name: store.execute(query).fetchone()[0] for name, query in REPORT.items()})

    def do_POST(self):
        run = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with lock:
            self.answer(200 if take(run) else 409, None)

    def answer(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        pass


ThreadingHTTPServer.request_queue_size = 128  # with the default of 5, the kernel drops connections of six pods
if ":" in os.environ.get("POD_IP", ""):
    ThreadingHTTPServer.address_family = socket.AF_INET6
ThreadingHTTPServer((os.environ.get("POD_IP", ""), int(os.environ.get("PORT", "8081"))), Handler).serve_forever()
