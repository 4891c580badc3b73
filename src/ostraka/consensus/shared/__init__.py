"""The state and the rules that Raft and Multi-Paxos have in common. Nothing here knows either engine."""
