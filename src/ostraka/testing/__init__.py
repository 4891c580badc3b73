"""Clusters of real processes for tests, with faults.

- `plugin`   the pytest fixtures `ostraka_cluster` and `ostraka_shared_cluster`
- `cluster`  `ClusterUnderTest`, which the fixtures return
- `server`   the server of these clusters

`ostraka.harness.proxies` cuts the connections between members.

The fixture `ostraka_world`, for simulated clusters, is in `ostraka.simulation.plugin`.
"""
