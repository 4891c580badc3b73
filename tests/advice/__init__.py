"""Messages that advise deleting, emptying or restoring something, and tests that follow them literally."""
