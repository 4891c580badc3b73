"""`ostraka init`: certificates and configuration files for a secure cluster. (docs/decisions/0053)"""
