"""TLS certificates: their files, their flaws, and their renewal and revocation."""
