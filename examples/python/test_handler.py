import json
import socket
import subprocess
import threading
import uuid
from collections.abc import Iterator

import handler
import httpx2
import pytest
import uvicorn


def corelog(arguments: str) -> str:
    return subprocess.check_output(["corelog", *arguments.split()], text=True, timeout=60)


@pytest.fixture(scope="session", autouse=True)
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    command = ["corelog", "dev", "--json", "--cores=1", "--kafka-port=0", "--http-port=0"]
    directory = tmp_path_factory.mktemp("corelog")
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE) as process, pytest.MonkeyPatch.context() as patch:
        try:
            patch.setenv("CORELOG_BOOTSTRAP", json.loads(process.stdout.readline())["kafka"])
            patch.delenv("CORELOG_PROFILE", raising=False)
            yield
        finally:
            process.terminate()


@pytest.fixture(scope="session")
def url() -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(handler.app))
        threading.Thread(target=server.run, args=[[listener]], daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}/payments"
        server.should_exit = True


@pytest.fixture
def topic() -> str:
    name = uuid.uuid4().hex
    corelog(f"topic create {name} -c corelog.retry.backoff.ms=10")
    return name


def deliver(topic: str, url: str, statuses: list[int]) -> list[httpx2.Request]:
    """Makes one delivery for each status, which the bank returns. Returns the requests that the bank received."""
    requests = []

    def bank(request: httpx2.Request) -> httpx2.Response:
        requests.append(request)
        return httpx2.Response(statuses[len(requests) - 1])

    handler.bank = httpx2.AsyncClient(transport=httpx2.MockTransport(bank))
    corelog(f"consume {topic} --group {topic} --share --post {url} --max-records {len(statuses)}")
    return requests


def test_retry_keeps_its_id_and_its_place(topic: str, url: str) -> None:
    corelog(f"publish {topic} --key alice 10 20")
    failed, retried, following = deliver(topic, url, [503, 200, 200])
    assert [failed.content, retried.content, following.content] == [b"10", b"10", b"20"]
    assert failed.headers["Idempotency-Key"] == retried.headers["Idempotency-Key"]


def test_invalid_payment_pauses_its_account(topic: str, url: str) -> None:
    corelog(f"publish {topic} --key alice ten 20")
    deliver(topic, url, [422])
    assert "alice" in corelog(f"group paused {topic} --topic {topic}")
