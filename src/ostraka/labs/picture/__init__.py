"""The content of a lab's picture, read from the running cluster. The terminal and the page both show it."""
