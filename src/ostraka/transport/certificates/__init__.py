"""TLS certificates: their files, their defects, and their renewal and revocation."""
