"""The pipeline of calls, their admission, and the state that all services of a member share."""
