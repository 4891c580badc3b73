"""`ostraka recover` without a whole table: it saves what is readable, and names what is in doubt."""
