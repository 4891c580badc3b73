"""The user's classes: their methods, and the fingerprint of their code."""
