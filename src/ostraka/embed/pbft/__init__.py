"""Rules for objects whose members may lie: see docs/decisions/0080-pbft-confirms-the-objects.md."""
