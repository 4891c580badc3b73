"""A process's place in its cluster: its identity, and founding, joining or replacing a member at its start."""
