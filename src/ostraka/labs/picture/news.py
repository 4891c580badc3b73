"""Sentences about the changes in a clip: new roles, and the answers to requests."""

from __future__ import annotations

from collections import defaultdict

from ostraka.labs.picture.scenes import CONNECTION_LOST, Actor, ClientCall, Clip


def news_of(clip: Clip) -> list[str]:
    """The differences between the first scene and the end. Empty if nothing of this kind has happened."""
    if clip.subject == "sides":
        return _answers_of_real_members(clip)
    first, *later = clip.scenes
    actors = {name: actor for scene in later for name, actor in scene.actors.items()}
    calls = {number: call for scene in later for number, call in scene.calls.items()}
    answers = [_answer(call) for call in calls.values()]
    if clip.subject == "own raft":  # Its steps tell the elections already.
        return answers
    roles = [
        f"{name} is now {_role(actor)}." if actor.kind == "member" else f"The {name} is now {actor.role}."
        for name, actor in sorted(actors.items())
        # Only the learner crashes a member. The members of `transactions` have no role in the picture.
        if actor.role not in ("", "down", "starting") and _role(actor) != _role(first.actors[name])
    ]
    return roles + answers


def _role(actor: Actor) -> str:
    if actor.role not in ("leader", "primary"):
        return f"a {actor.role}"
    epochs = [f" of {epoch} {actor.facts[epoch]}" for epoch in ("term", "view") if epoch in actor.facts]
    return f"the {actor.role}{''.join(epochs)}"


def _answer(call: ClientCall) -> str:
    if call.answer is None:
        return f"{call.member} has not answered `{call.asks}` yet."
    if call.answer.name == CONNECTION_LOST:
        return f"{call.member} has crashed before it answered `{call.asks}`."
    return f"{call.member} has answered `{call.asks}`: `{call.answer.name}`."


def _answers_of_real_members(clip: Clip) -> list[str]:
    """One sentence for each member of `cap`. After an action, that lab reads at the running members."""
    answers = defaultdict(list)
    for flight in clip.flights:
        if flight.label.ok is not None:
            answers[flight.sender].append(f"`{flight.label.name} {flight.label.detail}`")
    sentences = [f"{member} has answered {' and '.join(answers[member])}." for member in sorted(answers)]
    return sentences or ["No member is running."]
