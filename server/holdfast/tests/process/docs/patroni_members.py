"""Two members of a Patroni cluster elect a leader through Holdfast, with Patroni's own code for etcd."""

import os
import time
from collections.abc import Callable

from patroni.dcs.etcd3 import Etcd3
from patroni.postgresql.mpp import get_mpp


def join(name: str, ttl: int) -> Etcd3:
    # Patroni gives each node a third of this timeout. It then repeats the write, and
    # takes the effect of its own first attempt for that of another member.
    settings = {"scope": "db", "name": name, "ttl": ttl, "retry_timeout": 180}
    hosts = os.environ["HOLDFAST_ENDPOINTS"].replace("http://", "")
    member = Etcd3({**settings, "hosts": hosts}, get_mpp({}))
    assert member.touch_member({"conn_url": f"postgres://{name}/postgres"})
    return member


def until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def sees(member: Etcd3, leader: str | None, members: list[str]) -> None:
    """Waits until the member's watch has brought this state."""

    def holds() -> bool:
        cluster = member.get_cluster()
        found = cluster.leader.name if cluster.leader else None
        return (found, sorted(it.name for it in cluster.members)) == (leader, members)

    until(holds)


one, two = join("one", ttl=300), join("two", ttl=300)
assert one.initialize(sysid="7") and not two.initialize(sysid="8")
assert one.attempt_to_acquire_leader() and not two.attempt_to_acquire_leader()
sees(two, "one", ["one", "two"])

# A switchover.
sees(one, "one", ["one", "two"])
assert one.delete_leader(one.get_cluster().leader)
sees(two, None, ["one", "two"])

# A failover: this leader does not renew its lease.
three = join("three", ttl=10)
assert three.attempt_to_acquire_leader()
until(two.attempt_to_acquire_leader)
sees(one, "two", ["one", "two"])
print("two leads")
