"""The data with which a procedure starts, and which must be readable at its end.

`do` runs a command of `ostraka`, and returns its output.
"""

KEYS = "apple", "pear"  # One for each group of the sharded keyspace.


def store_data(do, options=""):
    """Write to the default keyspace, a sharded one, and a bucket. `options` are for creating the last two."""
    create_keyspaces(do, options)
    write_data(do)


def create_keyspaces(do, options=""):
    do(f"keyspace create orders --sharded --groups 2 --split m {options}")
    do(f"bucket create cart --type set {options}")


def write_data(do, suffix=""):
    """`suffix`: the end of each value, by which newer data differs."""
    for key in KEYS:
        do(f"put {key} default{suffix}")
        do(f"put {key} sharded{suffix} --keyspace orders")
        do(f"bucket add cart {key} element{suffix}")


def check_data(do, suffix=""):
    for key in KEYS:
        assert do(f"get {key}") == f"{key}\ndefault{suffix}\n"
        assert do(f"get {key} --keyspace orders") == f"{key}\nsharded{suffix}\n"
        assert f"element{suffix}" in do(f"bucket get cart {key}")
