"""The workload `mix`: all features in one cluster, through the Python client. Start reading at `clients`.

Answers must agree with the written versions and the order of calls. After the faults, every node must serve, watches
must deliver or end, and backups must continue. Then a replica is altered, which the cluster must repair or report. Or a
partition lasts, in which each node must either serve or refuse: see `sustained_faults`."""
