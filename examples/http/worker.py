import json
import os
import sys
import time
from http.client import HTTPException
from threading import Thread
from typing import Any
from urllib.request import Request, urlopen
from uuid import uuid4

GROUP = os.environ.get("CORELOG_URL", "http://127.0.0.1:8080") + "/v1/groups/shipping"
WORKER = {"worker_id": str(uuid4()), "lease_ms": 30_000}


def handle(message: dict[str, Any]) -> None:
    print(f"shipped {message['payload']}", flush=True)


def post(operation: str, **fields: object) -> Any:
    request = Request(f"{GROUP}/{operation}", json.dumps(WORKER | fields).encode(), {"Content-Type": "application/json"})
    while True:
        try:
            with urlopen(request, timeout=30) as response:
                return json.load(response)
        except (OSError, HTTPException) as error:
            print(f"repeating {operation}: {error}", file=sys.stderr)
            time.sleep(1)


def work() -> None:
    settlements: list[dict[str, str]] = []
    while True:
        fetched = post("messages:fetch", topic="orders", settlements=settlements, max_messages=1, max_wait_ms=20_000)
        settlements = []
        for message in fetched["messages"]:
            try:
                handle(message)
                settlements.append({"receipt": message["receipt"], "outcome": "ack"})
            except Exception as error:  # noqa: BLE001
                settlements.append({"receipt": message["receipt"], "outcome": "nack", "error": repr(error)})


for _ in range(32):
    Thread(target=work, daemon=True).start()
while True:
    time.sleep(10)
    post("leases:renew", max_age_ms=120_000)  # The longest time that handle() may take.
