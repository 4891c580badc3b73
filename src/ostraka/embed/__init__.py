"""A member inside your own program: `Node`, and `replicate` for objects of your own classes.

- `node`        the member, and the objects as the program sees them;
- `blocking`    the same for threads;
- `marks`       the decorators `read` and `write`, and `Replicable`, which give types to calls;
- `options`     the additional arguments of `Node`;
- `workers`     several processes that share one member;
- `forks`       the locks and sockets that a forked child gives up;
- `directory/`  the shared node and the clients of `ostraka.connect`;
- `classes/`    the methods of a replicated class, and the fingerprint of its code;
- `state/`      the stored attributes of an object;
- `calling/`    the way of a call to the log, and of its result back;
- `replica/`    the objects on one member: execution, journal and checkpoints;
- `deploying/`  new code for the objects;
- `pbft/`       checkpoints where members may lie;
- `upgrading/`  rules that apply only during an unfinished upgrade of Ostraka.
"""

from ostraka.embed.marks import Replicable, read, unchanged, write
from ostraka.embed.node import Node, Replicated, replicate

__all__ = ["Node", "Replicable", "Replicated", "read", "replicate", "unchanged", "write"]
