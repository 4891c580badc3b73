"""The writes of a coordinator: commands and interactive transactions, alone or in batches."""
