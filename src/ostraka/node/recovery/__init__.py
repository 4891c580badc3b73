"""Recovery of a member whose disk is damaged, or an older copy."""
