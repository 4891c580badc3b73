"""Rules for objects whose members may lie: see docs/decisions/0073-only-its-own-code-executes-a-call.md."""
