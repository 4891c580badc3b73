"""Rules that apply only until an upgrade of Ostraka has ended."""
