"""One seeded scenario: a cluster's life, from its bootstrap through faults to the loss of all disks and a restore.

- `life`          the order of the steps, and the faults;
- `raft`, `pbft`  the operator's steps that depend on the engine;
- `bootstrap`     the election timeout, and the machines that fail before the applications start;
- `applications`  the clients that work meanwhile;
- `model`         what they must see;
- `audit`         what the nodes must log about their writes.
"""

from random import Random

from .bootstrap import Bootstrap
from .pbft import PbftLife
from .raft import RaftLife

LIVES = {"raft": RaftLife, "multipaxos": RaftLife, "pbft": PbftLife}  # By engine.


def run_life(cluster, seed, bootstrap=None):
    """Without a `bootstrap`, the seed draws that, too."""
    random = Random(seed)
    engine = random.choice(["raft", "raft", "multipaxos", "pbft"])
    bootstrap = bootstrap or Bootstrap.draw(Random(f"bootstrap {seed}"), LIVES[engine].size)
    life = LIVES[engine](cluster, engine, random, bootstrap)
    if seed % 3:  # The other seeds keep the default.
        life.use_audit_logs()
    life.run()
