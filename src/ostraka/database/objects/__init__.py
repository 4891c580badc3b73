"""The replicated state of deploys: the code that may execute the calls of objects, and the transfer of their state."""
