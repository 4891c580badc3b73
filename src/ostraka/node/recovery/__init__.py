"""Recovery of a member whose disk is damaged, blank, or an older copy."""
