"""The data with which a procedure starts, and which must be readable at its end.

`do` runs a command of `ostraka`, and returns its output.
"""

KEYS = "apple", "pear"  # One for each group of the sharded keyspace.


def store_data(do, options=""):
    """Write to the default keyspace, a sharded one, and a bucket. `options` are for creating the last two."""
    do(f"keyspace create orders --sharded --groups 2 --split m {options}")
    do(f"bucket create cart --type set {options}")
    for key in KEYS:
        do(f"put {key} default")
        do(f"put {key} sharded --keyspace orders")
        do(f"bucket add cart {key} element")


def check_data(do):
    for key in KEYS:
        assert do(f"get {key}") == f"{key}\ndefault\n"
        assert do(f"get {key} --keyspace orders") == f"{key}\nsharded\n"
        assert "element" in do(f"bucket get cart {key}")
