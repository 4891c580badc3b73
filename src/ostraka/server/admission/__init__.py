"""Admission control: calls wait, before anything of them is done, while their node is short of something."""
