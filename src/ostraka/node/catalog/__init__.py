"""The catalog on one node: members publish it, and data nodes follow it."""
