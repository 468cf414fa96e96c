"""Stands in for the bank that the handlers of the language guides call. It keeps its bookings in memory."""

import os
import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock
from typing import override

lock = Lock()
booked: set[str] = set()
outages = {"payment-1"}


def book(payment: str, amount: bytes) -> tuple[int, str]:
    if not re.fullmatch(rb"-?\d{1,15}", amount):
        return 422, "invalid amount"
    if payment in outages:
        outages.remove(payment)
        return 503, "simulated outage"
    if payment in booked:
        return 200, "duplicate"
    booked.add(payment)
    return 200, "booked"


class Bank(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        payment = self.headers["Idempotency-Key"]
        amount = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with lock:
            status, outcome = book(payment, amount)
            print(f"{payment}: {outcome}", flush=True)
        self.send_response(status)
        self.send_header("Content-Length", str(len(outcome)))
        self.end_headers()
        self.wfile.write(outcome.encode())

    @override
    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        pass


ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("127.0.0.1", int(os.getenv("PORT", "8001"))), Bank).serve_forever()
