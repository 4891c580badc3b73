"""A member inside your own program: `Node`, and `replicate` for objects of your own classes.

- `node`        the member, and the objects as the program sees them;
- `blocking`    the same for threads;
- `marks`       the decorators `read` and `write`, and `Replicable`, which give types to calls;
- `definition`  the methods of a replicated class, with their results and exceptions;
- `state`       the stored attributes of an object;
- `order`       the same order of sets on all members;
- `objects`     the objects on one member: calls, checkpoints, and errors in methods;
- `instance`    one of these objects, with its last saved state;
- `comparison`  the check that all members have the same objects;
- `calls`       requests with all calls of a turn, which are executed once;
- `deploys`     new code for the objects, with `code_change`, `checkpointer`, `fingerprint`, `checkpoints`,
                `envelopes` and `relay`;
- `remote`      calls from other processes, which `service` answers;
- `workers`     several processes that share one member.
"""

from ostraka.embed.marks import Replicable, read, unchanged, write
from ostraka.embed.node import Node, Replicated, replicate

__all__ = ["Node", "Replicable", "Replicated", "read", "replicate", "unchanged", "write"]
