"""The way of a call to a server: endpoints, connections, TLS, logins and retries."""
