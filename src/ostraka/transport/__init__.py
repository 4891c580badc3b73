"""Transport: the network between nodes, HTTP/2 for clients, and the TLS, keys and addresses that both use."""
