"""`ostraka recover`: the most advanced state in the data directories that survive the loss of a majority."""
