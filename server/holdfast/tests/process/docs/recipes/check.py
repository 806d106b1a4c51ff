"""Checks the Python recipes of docs/recipes.md."""

import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

from etcd3gw.client import Etcd3Client
from etcd3gw.lease import Lease
from requests import Response

from recipes import follow, increment, put, put_locked


def connect() -> Etcd3Client:
    host, port = os.environ["HOLDFAST_ENDPOINTS"].rsplit(":", 1)
    return Etcd3Client(host, int(port), timeout=60)


def check_counter(client: Etcd3Client) -> None:
    """Send each receipt twice at once, like a retry beside its first attempt."""

    def count(call: int) -> None:
        increment(connect(), "zähler", f"gezählt/{call // 2}")

    with ThreadPoolExecutor(10) as pool:
        list(pool.map(count, range(10)))
    assert client.get("zähler".encode()) == [b"5"]


def check_watch(client: Etcd3Client) -> None:
    watcher = connect()
    responses: list[Response] = []
    watcher.session.hooks["response"].append(lambda it, **_: responses.append(it))
    client.put("jobs/a", "1")
    states = follow(watcher, "jobs/")
    assert next(states) == {b"jobs/a": b"1"}

    # A delete is compacted before the watch starts.
    client.delete("jobs/a")
    revision = client.transaction({"success": [put("jobs/b", "")]})["header"][
        "revision"
    ]
    client.post(client.get_url("/kv/compaction"), json={"revision": revision})
    assert next(states) == {b"jobs/b": b""}

    # This event spans several HTTP chunks.
    large = b"x" * 1_000_000
    client.put("jobs/c", large)
    assert next(states) == {b"jobs/b": b"", b"jobs/c": large}

    # A key is deleted while the stream is broken. The watch resumes without a list.
    with socket.socket(fileno=os.dup(responses[-1].raw.fileno())) as stream:
        stream.shutdown(socket.SHUT_RDWR)
    responses.clear()
    client.delete("jobs/c")
    assert next(states) == {b"jobs/b": b""}
    assert {response.url for response in responses} == {client.get_url("/watch")}


def check_fence(client: Etcd3Client) -> None:
    def lose_lock() -> str:
        [(_, holder)] = client.get_prefix("lock/")
        Lease(int(holder["lease"]), client).revoke()
        assert put_locked(client, "lock", "report", lambda: "new")
        return "stale"

    assert not put_locked(client, "lock", "report", lose_lock)
    assert client.get("report") == [b"new"]
    assert not client.get_prefix("lock/")


def check_exclusion(client: Etcd3Client) -> None:
    def append(letter: str) -> bool:
        own = connect()
        return put_locked(
            own, "tür", "word", lambda: own.get("word")[0].decode() + letter
        )

    client.put("word", "")
    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(append, "abcd"))
    assert sorted(client.get("word")[0]) == list(b"abcd")


signal.alarm(120)
for check in [check_counter, check_watch, check_fence, check_exclusion]:
    check(connect())
