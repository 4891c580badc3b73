"""One seeded scenario: a cluster's life, from its founding through faults to the loss of all disks and a restore.

- `life`          the operator's steps, and the faults;
- `applications`  the clients that work meanwhile;
- `model`         what they must see.
"""
