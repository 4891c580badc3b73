"""The names of modules, classes, functions and parameters that a release had, with their present names.

`ostraka.aliases` makes them work. tests/releases finds a name of a release that is missing here.
"""

from typing import Final

MODULES: Final = {
    "ostraka.blocking": "ostraka.embed.blocking",  # Its public name, for `import ostraka.blocking`.
    "ostraka.checkers.cycles": "ostraka.checkers.search.cycles",
    "ostraka.checkers.documents": "ostraka.checkers.formats.documents",
    "ostraka.checkers.edn": "ostraka.checkers.formats.edn",
    "ostraka.checkers.general_search": "ostraka.checkers.search.general_search",
    "ostraka.checkers.model_search": "ostraka.checkers.search.model_search",
    "ostraka.checkers.orders": "ostraka.checkers.search.orders",
    "ostraka.checkers.search.witness": "ostraka.checkers.search.counterexamples",
    "ostraka.checkers.values": "ostraka.checkers.formats.values",
    "ostraka.checkers.witness": "ostraka.checkers.search.counterexamples",
    "ostraka.checkers.written_once": "ostraka.checkers.search.written_once",
    "ostraka.client.claims": "ostraka.client.locks",
    "ostraka.client.calls": "ostraka.client.connections.calls",
    "ostraka.client.channel": "ostraka.client.connections.channel",
    "ostraka.client.credentials": "ostraka.client.connections.credentials",
    "ostraka.client.endpoints": "ostraka.client.connections.endpoints",
    "ostraka.client.login": "ostraka.client.connections.login",
    "ostraka.client.outcomes": "ostraka.client.connections.outcomes",
    "ostraka.client.tls": "ostraka.client.connections.tls",
    "ostraka.client.gateway": "ostraka.client.bft.gateway",
    "ostraka.client.hearing": "ostraka.client.bft.quorum_watches",
    "ostraka.client.recipes": "ostraka.client.bft.recipes",
    "ostraka.client.witnesses": "ostraka.client.bft.quorum_calls",
    "ostraka.embed.calls": "ostraka.embed.calling.calls",
    "ostraka.embed.checkpointer": "ostraka.embed.deploying.checkpointer",
    "ostraka.embed.checkpoints": "ostraka.embed.replica.checkpoints",
    "ostraka.embed.code_change": "ostraka.embed.deploying.code_change",
    "ostraka.embed.comparison": "ostraka.embed.deploying.comparison",
    "ostraka.embed.definition": "ostraka.embed.classes.definition",
    "ostraka.embed.deploy_context": "ostraka.embed.deploying.deploy_context",
    "ostraka.embed.deploys": "ostraka.embed.deploying.deploys",
    "ostraka.embed.envelopes": "ostraka.embed.replica.envelopes",
    "ostraka.embed.fields": "ostraka.embed.state.fields",
    "ostraka.embed.fingerprint": "ostraka.embed.classes.fingerprint",
    "ostraka.embed.instance": "ostraka.embed.replica.instance",
    "ostraka.embed.layouts": "ostraka.embed.state.layouts",
    "ostraka.embed.methods": "ostraka.embed.upgrading.methods",
    "ostraka.embed.objects": "ostraka.embed.replica.objects",
    "ostraka.embed.offers": "ostraka.embed.deploying.offers",
    "ostraka.embed.order": "ostraka.embed.state.order",
    "ostraka.embed.relay": "ostraka.embed.calling.relay",
    "ostraka.embed.remote": "ostraka.embed.calling.remote",
    "ostraka.embed.results": "ostraka.embed.replica.results",
    "ostraka.embed.service": "ostraka.embed.calling.service",
    "ostraka.embed.signals": "ostraka.embed.replica.signals",
    "ostraka.embed.sources": "ostraka.embed.classes.sources",
    "ostraka.embed.witness": "ostraka.embed.replica.outcome_record",
    "ostraka.simulation.explore": "ostraka.simulation.tools.explore",
    "ostraka.simulation.misfortunes": "ostraka.simulation.faults.faults",
    "ostraka.simulation.own": "ostraka.simulation.workloads.own_machine",
    "ostraka.simulation.small_world": "ostraka.simulation.tools.small_world",
    "ostraka.simulation.world": "ostraka.simulation.cluster.world",
    "ostraka.testing.proxies": "ostraka.harness.proxies",
}
"""Former module: present module."""

_RETRY_PAUSES: Final = {"FIRST_PAUSE": "FIRST_RETRY_PAUSE", "LONGEST_PAUSE": "MAX_RETRY_PAUSE"}

NAMES: Final[dict[str, dict[str, str]]] = {
    "ostraka.checkers.search.cycles": {
        "Effort": "SearchBudget", "SearchBudget.ask": "check_deadline", "SearchBudget.left": "edges_left",
        "Graph.circle": "shortest_cycle",
        "Graph.nonadjacent": "nonadjacent_cycle", "Kind.LIKELY": "ASSUMED", "Kind.UNLIKELY": "REVERSED",
        "add_real_time": "add_real_time_order", "add_sessions": "add_session_order",
    },
    "ostraka.checkers.domain": {"ABOUT": "OPERATIONS"},
    "ostraka.checkers.formats.edn": {"MOST_NESTING": "MAX_NESTING"},
    "ostraka.checkers.history": {"MOST_SHOWN": "ostraka.checkers.formats.values.MAX_SHOWN_CHARACTERS"},
    "ostraka.checkers.isolation": {"BELOW": "DIRECTLY_IMPLIED", "in_order": "explain_order", "judge": "make_verdict"},
    "ostraka.checkers.linearizability": {
        "MOST_CONFIGURATIONS": "MAX_CONFIGURATIONS", "MOST_STEPS": "MAX_STEPS",
        "YIELD_EVERY": "ostraka.checkers.search.model_search.YIELD_EVERY",
    },
    "ostraka.checkers.lists": {"MOST_STEPS": "MAX_EDGES"},
    "ostraka.checkers.search.orders": {
        "Forbidden": "ForbiddenCycles", "MOST_MOMENTS": "MAX_TIMESTAMPS", "MOST_PAIRS": "MAX_UNORDERED_PAIRS",
        "MOST_ROUNDS": "MAX_ROUNDS", "Moments": "TransactionOrder", "ORDER": "COMMIT_BEFORE_START",
        "Polygraph.only": "restricted_to", "Puzzle": "Polygraph", "Step": "ConditionalEdge",
        "TransactionOrder.conclude": "infer", "TransactionOrder.open_pairs": "unordered_pairs",
        "TransactionOrder.sorted": "sort_writers", "allows": "is_allowed", "circle_in": "find_forced_cycle",
        "culprits": "minimal_violation", "entangled_in": "nodes_in_possible_cycles",
        "fewest": "ostraka.checkers.search.counterexamples.minimize", "possible": "has_allowed_order",
    },
    "ostraka.checkers.sessions": {"MOST_OPERATIONS": "MAX_OPERATIONS"},
    "ostraka.client.asynchronous": {"witnesses": "create_quorum_calls"},
    "ostraka.client.bft.gateway": {
        "MOST_PENDING": "MAX_PENDING_RENEWALS", "ROOM": "MAX_UNSENT_BYTES", "TICK": "DEADLINE_CHECK_INTERVAL",
    },
    "ostraka.client.bft.quorum_calls": {
        **dict.fromkeys(("PATIENCE", "FIRST_MEMBERS_TIMEOUT"), "ostraka.client.bft.replies.FIRST_MEMBERS_TIMEOUT"),
        **dict.fromkeys(("PAUSE", "RETRY_PAUSE"), "ostraka.client.bft.replies.RETRY_PAUSE"),
        **dict.fromkeys(("Spoken", "Translation"), "ostraka.client.bft.translations.Translation"),
        "SPOKEN": "TRANSLATIONS", "Witnesses": "QuorumCalls",
    },
    "ostraka.client.bft.quorum_watches": {
        **_RETRY_PAUSES, "Hearing": "QuorumWatch", "MOST": "MAX_WATCHES", "MOST_HELD": "MAX_UNCONFIRMED_BYTES",
        "Statement": "NextEvents", "Testimony": "Unconfirmed", "Witness": "MemberWatch", "agreed": "next_confirmed",
        "believed": "highest_confirmed",
    },
    "ostraka.client.blocking": {"AnyClaim": "AnyQueuedKey", "Claim": "QueuedKey", "KVTwin": "AnyKV"},
    "ostraka.client.connections.calls": {
        **_RETRY_PAUSES, "Asked": "StreamCall", "SHORTEST_ATTEMPT": "MIN_ATTEMPT_TIMEOUT", "Source": "StreamSource",
    },
    "ostraka.client.connections.channel": {
        "ANSWER": "PING_TIMEOUT", "FAREWELL": "CLOSE_TIMEOUT", "SILENCE": "PING_AFTER",
    },
    "ostraka.client.connections.endpoints": {
        **_RETRY_PAUSES, "CONNECTS_WITHIN": "CONNECT_TIMEOUT", "Endpoint.ill": "report_failure",
        "Endpoint.rests_until": "retry_at", "Endpoint.well": "report_success",
    },
    "ostraka.client.lease": {"FAREWELL": "REVOKE_TIMEOUT", "LATE": "NOT_RENEWED", "RENEWALS": "RENEWALS_PER_TTL"},
    "ostraka.client.locks": {
        "AsyncClaim": "AsyncQueuedKey", "AsyncQueuedKey.claim": "wait_until_owner", "PAUSE": "RETRY_PAUSE",
    },
    "ostraka.client.operations": {"Value_": "ValueData"},
    "ostraka.client.connections.outcomes": {"passing": "is_retryable"},
    "ostraka.client.session": {"Series": "ClusterSession", "WINDOW": "REQUEST_WINDOW"},
    "ostraka.client.threads": {"Twin": "BlockingWrapper"},
    "ostraka.client.watch": {**_RETRY_PAUSES, "BUFFER": "MAX_BUFFERED_BYTES"},
    "ostraka.consensus.raft.messages": {
        "Claim": "PriorityClaim", "HardState.refilling": "recovering_log", "Refilling": "AnnounceLogRecovery",
        "AskPreVote": "PreVoteRequest", "PreVote": "PreVoteResponse",
        "AskRead": "ReadIndexRequest", "ReadAnswer": "ReadIndexResponse",
    },
    "ostraka.embed.node": {"MAX_SOCKET_PATH": "ostraka.transport.urls.MAX_SOCKET_PATH"},
    "ostraka.embed.replica.objects": {
        "EXACT": "ostraka.database.call_journal.EXACT",
        **{name: f"ostraka.embed.classes.program.{name}" for name in ("code_of", "fingerprint_of")},
    },
    "ostraka.embed.state": {name: f"ostraka.embed.state.snapshots.{name}" for name in ("Snapshot", "StateFormat")},
    "ostraka.errors": {"Refilling": "RecoveringLog"},
    "ostraka.recipes.saga": {name: f"ostraka.recipes.saga_records.{name}" for name in ("RUNNING", "UNDOING")},
    "ostraka.model.effects": {
        "Refilled": "LogRecovered", "Stranded.refilling": "recovering", "Why.REFILLING": "RECOVERING_LOG",
    },
    "ostraka.model.engine": {
        "Consensus.refills": "can_recover_log", "Dice": "Rng", "Status.refilling": "recovering_log",
    },
    "ostraka.model.ids": {"Dice": "Rng"},
    "ostraka.model.machine": {
        "Machine.count": "update_pieces", "Machine.derive": "rebuild_indexes", "Outcome.moved": "members_changed",
        "View": "TableView",
    },
    "ostraka.model.requests": {"how_many": "request_count"},
    "ostraka.model.signing": {"answer_to": "reply_to_sign"},
    "ostraka.simulation.cluster.world": {
        "BOUND": "RECOVERY_TIMEOUT", "MOSTLY_FOUR": "PBFT_CLUSTER_SIZES", "MOSTLY_THREE": "CLUSTER_SIZES",
        "MOST_EVENTS": "MAX_EVENTS", "World.absence": "max_restart_delay", "World.arrive": "add_node",
        "World.at_peace": "faults_ended", "World.atlas": "damage_limits", "World.betray": "make_byzantine",
        "World.census": "member_churn", "World.depart": "remove_node", "World.double": "add_twin",
        "World.hand_over": "transfer_leadership", "World.leaves_out": "is_left_out",
        "World.light_fuse": "crash_after_effects", "World.misfortunes": "faults",
        "World.relapses": "crash_again_permille", "World.tell": "deliver", "World.wires": "network",
        "World.dice": "rng", "World.judge": "oracle", "World.make_traitor": "make_byzantine",
        "World.traitors": "byzantine_nodes",
    },
    "ostraka.simulation.faults.faults": {
        "APART": "MAX_RELATIVE_DRIFT", "Changes": "MemberChanges", "Doubles": "Duplicates",
        "Fault.befall": "begin_on", "Fault.comes": "occurs", "Fault.only": "selected", "Fault.over": "ended",
        "Fault.strikes": "occurrences", "Forgetting": "ForgottenLeaders", "Handovers": "LeadershipTransfers",
        "MOST_DRIFT": "MAX_DRIFT", "Misfortune": "Fault", "Recurring": "RecurringFault",
        "RecurringFault.every": "mean_interval", "RecurringFault.strike": "inject", "dice_name": "seed_name",
        "Fault._dice": "_rng",
    },
    "ostraka.simulation.tools.small_world": {
        "Left": "Remaining", "Letter": "Envelope", "SmallWorld.letters": "envelopes",
    },
    "ostraka.simulation.workloads.own_machine": {
        "MARK": "FIRST_BYTE", "Order": "MachineOperation",
        "OwnMachine.wishes": "operations",
    },
    "ostraka.simulation.workloads.programs": {"Programs.dice": "rng"},
}  # fmt: skip
"""Present module: its former names, each with its present name. `Class.name` is a method or an attribute."""

PARAMETERS: Final[dict[str, dict[str, dict[str, str]]]] = {
    "ostraka.checkers.search.cycles": {
        "Graph.shortest_cycle": {"effort": "budget"},
        "SearchBudget.__init__": {"left": "edges_left"},
        "add_real_time_order": {"counts": "included"},
        "add_session_order": {"counts": "included"},
    },
    "ostraka.checkers.history": {"from_json": {"data": "text"}},
    "ostraka.checkers.lists": {"check_list_append": {"most_steps": "max_edges"}},
    "ostraka.checkers.search.orders": {"has_allowed_order": {"most_rounds": "max_rounds", "puzzle": "polygraph"}},
    "ostraka.checkers.registers": {"check_registers": {"most_rounds": "max_rounds"}},
    "ostraka.client.threads": {
        "BlockingContext.__init__": {"twin": "wrapped"},
        "BlockingWrapper.__init__": {"twin": "wrapped"},
    },
    "ostraka.consensus.raft.messages": {"HardState": {"refilling": "recovering_log"}},
    "ostraka.model.effects": {"Stranded": {"refilling": "recovering"}},
    "ostraka.model.engine": {
        "Consensus": {"refills": "can_recover_log"},
        "Status": {"refilling": "recovering_log"},
    },
    "ostraka.simulation.cluster.world": {
        "World.add_twin": {"traitor": "byzantine_node"},
        "World.run": {"rough": "fault_duration"},
        "World.transfer_leadership": {"heir": "target"},
    },
    "ostraka.simulation.faults.faults": {
        "Fault.__init__": {"dice": "rng"},
    },
    "ostraka.simulation.workloads.own_machine": {
        "OwnMachine.ask": {"dice": "rng"},
        "OwnMachine.__init__": {"dice": "rng"},
        "OwnMachine.execute": {"kept": "encoded_state"},
    },
    "ostraka.simulation.workloads.programs": {
        "Programs.__init__": {"dice": "rng"},
    },
}
"""Present module: its functions, each with the former and the present names of its parameters.

A `msgspec.Struct` in this table needs the metaclass `model.renamed_fields.RenamedFields`.
"""
