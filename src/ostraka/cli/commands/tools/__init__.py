"""Commands that simulate, check, measure and explain clusters."""
