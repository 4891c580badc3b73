"""One seeded scenario: a cluster's life, from its founding through faults to the loss of all disks and a restore.

- `life`          the order of the steps, and the faults;
- `raft`, `pbft`  the operator's steps that depend on the engine;
- `applications`  the clients that work meanwhile;
- `model`         what they must see.
"""

from random import Random

from .pbft import PbftLife
from .raft import RaftLife


def run_life(cluster, seed):
    random = Random(seed)
    engine = random.choice(["raft", "raft", "multipaxos", "pbft"])
    life = (PbftLife if engine == "pbft" else RaftLife)(cluster, engine, random)
    life.run()
