"""Clusters of real processes for tests, with faults.

- `plugin`   the pytest fixtures, such as `ostraka_database`, `ostraka_cluster` and `ostraka_program`
- `database` the temporary database of `ostraka.connect()`
- `summary`  the lines about databases at the end of a run
- `exported` finds the tests that have used the environment's database
- `plain_imports`  keeps pytest from rewriting the modules that threads import
- `cluster`  `ClusterUnderTest` and `ProgramUnderTest`, which the fixtures return
- `server`   the server of these clusters
- `program`  runs a user's program as a member
- `engine_contract`  the tests that every consensus engine must pass, on the in-memory `engine_cluster`
- `directed_runs`  the contract's runs that provoke classic mistakes

`ostraka.harness.proxies` cuts the connections between members.

The fixture `ostraka_world`, for simulated clusters, is in `ostraka.simulation.plugin`.
"""
