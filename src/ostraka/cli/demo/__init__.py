"""`ostraka demo`: a local cluster under load, whose leader is killed."""
