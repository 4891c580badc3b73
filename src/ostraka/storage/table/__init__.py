"""The tables of the state machines, the interface of their stores, and a store in memory."""
