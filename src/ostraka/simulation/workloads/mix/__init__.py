"""The workload `mix`: all features in one cluster, through the Python client. Start reading at `clients`."""
