"""Calls to the operating system, named for their purpose.

An operation that differs between POSIX and Windows has both forms, and one is chosen at import. Other packages don't
test the platform.
"""
