"""The requests of clients. `coordination` receives each one."""
