"""Wrong and right uses of etcd3 from PyPI, for .ci/pairs-check.

    pairs.py counter|lock|watch wrong|right

Each version exits with 0, so only the findings of the harness tell them apart.
"""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Thread

import etcd3
import grpc

PAUSE_SECONDS = 0.1
SALES = 20
# Each of two workers takes the lock for so many turns, with so many entries in each.
TURNS = 4
ENTRIES = 10
# A watch counts as abandoned after 10 s, so the jobs must last longer.
JOBS = 32
JOB_PAUSE_SECONDS = 0.5

IS_RIGHT = sys.argv[2] == "right"


def connect():
    host, port = os.environ["HOLDFAST_ENDPOINTS"].split(",")[0].rsplit(":", 1)
    return etcd3.client(host, int(port), timeout=10)


def attempt(work, *arguments):
    try:
        work(*arguments)
    except (etcd3.Etcd3Exception, grpc.RpcError) as error:
        print(type(error).__name__)
        return False
    return True


def retry(work, *arguments):
    while not attempt(work, *arguments):
        time.sleep(PAUSE_SECONDS)


def counter():
    """Both versions start over after an error. The right one leaves a receipt."""
    client = connect()
    for sale in range(1, SALES + 1):
        retry(sell, client, sale)
        time.sleep(PAUSE_SECONDS)
    print(SALES, "sales count as", int(client.get("sold")[0]))


def sell(client, sale):
    sold = str(int(client.get("sold")[0] or 0) + 1)
    if IS_RIGHT:
        txn = client.transactions
        receipt = f"receipts/{sale}"
        writes = [txn.put("sold", sold), txn.put(receipt, "paid")]
        client.transaction([txn.create(receipt) == 0], writes, [])
    else:
        client.put("sold", sold)


def lock():
    """Only the right version checks in each write that it still holds the lock."""
    with ThreadPoolExecutor() as workers:
        list(workers.map(take_turns, [connect(), connect()]))


def take_turns(client):
    for _ in range(TURNS):
        mutex = client.lock("ledger")
        attempt(take_turn, client, mutex)
        retry(mutex.release)
        time.sleep(PAUSE_SECONDS)


def take_turn(client, mutex):
    try:
        if not mutex.acquire(timeout=3):
            return
    except AttributeError:
        # The library fails so if the watch breaks with which it waits.
        return
    txn = client.transactions
    for entry in range(ENTRIES):
        value = f"entry {entry} of {mutex.lease.id:x}"
        if IS_RIGHT:
            is_owner = txn.value(mutex.key) == mutex.uuid
            attempt(client.transaction, [is_owner], [txn.put("ledger", value)], [])
        else:
            attempt(client.put, "ledger", value)
        time.sleep(PAUSE_SECONDS)


def watch():
    """The library resumes no watch. Only the right version starts over."""
    client = connect()
    run = retry if IS_RIGHT else attempt
    Thread(target=run, args=(follow, client), daemon=True).start()
    for job in range(JOBS):
        retry(client.put, f"jobs/{job}", "new")
        time.sleep(JOB_PAUSE_SECONDS)


def follow(client):
    listed = client.get_prefix_response("jobs/")
    print("listed", listed.count, "jobs")
    events, _ = client.watch_prefix("jobs/", start_revision=listed.header.revision + 1)
    for event in events:
        print("saw", event.key.decode())


{"counter": counter, "lock": lock, "watch": watch}[sys.argv[1]]()
