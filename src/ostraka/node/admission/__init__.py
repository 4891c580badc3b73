"""The admission of peers: a node has links only to nodes of its own history, and to one process of each."""
