"""The subcommands of `ostraka`. `cli.command_table` lists them."""
