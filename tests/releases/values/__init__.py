"""A differential test of collections: generated classes and programs, run with each release and the present code."""
