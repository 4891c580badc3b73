"""The grader of the reader's Raft. Start reading at `report`.

- `grading`      loads the file, and finds the first run that fails
- `stages`       the runs of stages 1 to 5, on the cluster of the engines' contract
- `observed`     that cluster, with a story and a trace
- `rules`        Raft's invariants, checked on the state of the members
- `obligations`  the evidence that a commit and the answer to a read need
- `guard`        explains an exception in the reader's code
- `servers`      stage 6, with real processes
"""
