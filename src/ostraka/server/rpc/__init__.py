"""The pipeline of calls, and the state that all services of a member share."""
