// The clip of a step: its states, and the time on the screen at which each is shown. picture/scenes.py has the format.
"use strict";
const $ = id => document.getElementById(id);
const lab = JSON.parse($("data").textContent);
const { isOwnRaft } = lab;  // The members run the reader's code.
// Times on the screen, in milliseconds. A message is a thousand times faster than a timeout, so no one scale fits both.
const FLIGHT_TIME = 950, CHANGE_TIME = 120, MAX_PAUSE = 1600, MAX_CLIP_TIME = 11000;
const SLOWDOWNS = { election: 14, "own raft": 1.5 };  // Of the waits between messages, where timers are shown.

function fill(made, attributes, content) {
  for (const [name, value] of Object.entries(typeof attributes === "string" ? { class: attributes } : attributes)) made.setAttribute(name, value);
  made.append(...content.flat(3).filter(Boolean));
  return made;
}
// `attributes` may be just the class. Strings in the content become text.
const html = (name, attributes, ...content) => fill(document.createElement(name), attributes, content);
const svg = (name, attributes, ...content) => fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, content);

const membersOf = state => Object.values(state.actors).filter(actor => !actor.kind);
const isUp = actor => actor.role !== "down";
const isCut = (state, a, b) => state.cut.some(([one, other]) => `n${one}` === a.name && `n${other}` === b.name);
const isAlone = (state, actor) => membersOf(state).every(other => other.name === actor.name || isCut(state, actor, other));
const timeLeft = (actor, now) => Math.max(0, actor.timeout_at - now);

function sidesOf(state) {  // The groups of running members that can reach each other.
  const sides = [], members = membersOf(state).filter(isUp);
  for (const member of members) {
    if (sides.flat().includes(member)) continue;
    const side = [member];
    for (const one of side) side.push(...members.filter(other => !side.includes(other) && !isCut(state, one, other)));
    sides.push(side);
  }
  return sides;
}

// The state after a scene. `committed` has the first entry that any member has committed at each index.
function applyScene(before, scene) {
  const state = {
    at: scene.at, actors: { ...before.actors, ...scene.actors }, calls: { ...before.calls, ...scene.calls },
    cut: scene.cut || before.cut, committed: { ...before.committed }, cutAt: before.cut.length ? before.cutAt : scene.at,
  };
  for (const actor of membersOf(state)) for (const cell of actor.log || []) if (cell.committed) state.committed[cell.index] ??= cell;
  return state;
}

function prepareClip(steps) {  // The clip of the last of these steps.
  const { clip: { subject, scenes, flights }, violated, explained } = steps.at(-1);
  let state = steps.slice(0, -1).flatMap(step => step.clip.scenes).reduce(applyScene, { cut: [] });
  const states = scenes.map(scene => state = applyScene(state, scene)), times = [0];
  const startOf = flight => flight.start === null ? -FLIGHT_TIME / 2 : times[flight.start];
  const arrives = flight => flight.end !== undefined && !flight.lost;
  for (let k = 1; k < scenes.length; k++) {
    const pause = Math.min(MAX_PAUSE, (scenes[k].at - scenes[k - 1].at) / 1e6 * (SLOWDOWNS[subject] ?? .5));
    const arrivals = flights.filter(flight => arrives(flight) && flight.end === k && flight.start !== k).map(flight => startOf(flight) + FLIGHT_TIME);
    times.push(Math.max(times[k - 1] + pause + (scenes[k].actors || scenes[k].cut ? CHANGE_TIME : 0), ...arrivals));
  }
  // A message that is lost, or arrives in a later step, stops half-way.
  const timed = flights.map(flight => ({ ...flight, from: startOf(flight), until: arrives(flight) ? times[flight.end] : startOf(flight) + FLIGHT_TIME / 2, reach: arrives(flight) ? 1 : .5 }));
  const length = Math.max(1, times.at(-1), ...timed.map(flight => flight.until));
  const [, rule] = explained.text.split(" Its rule: ");
  return { subject, violated, rule, states, times, flights: timed, length, duration: Math.min(length, MAX_CLIP_TIME) };
}

function momentOf(clip, progress) {  // All that the picture needs at this part of a clip, from 0 to 1.
  const time = progress * clip.length, k = clip.times.findLastIndex(each => each <= time), state = clip.states[k], next = clip.states[k + 1];
  const now = next ? state.at + (next.at - state.at) * (time - clip.times[k]) / (clip.times[k + 1] - clip.times[k]) : state.at;
  return { clip, time, now, state, first: clip.states[0], past: clip.states.slice(0, k + 1), ended: progress === 1 };
}

// The calls that wait, or were made or answered in this step.
const currentCalls = ({ state, first }) => Object.entries(state.calls).filter(([id]) => !first.calls[id]?.answer).map(([, call]) => call);
const toneOf = label => label?.ok === undefined ? "" : label.ok ? "yes" : "no";
const answerText = call => call.answer ? `${call.answer.ok ? "✓" : "✕"} ${call.answer.name}` : "no answer yet";

// Each written value has one colour, in logs and in messages.
const HUES = ["#3b7dd8", "#d9822b", "#9a5fd0", "#1d9e9e", "#d1569a", "#8a9a2b"], knownValues = [];
function hueOf(text = "") {
  const value = text.match(/\w+=\w+/)?.[0];
  if (value && !knownValues.includes(value)) knownValues.push(value);
  return value ? `--hue: ${HUES[knownValues.indexOf(value) % HUES.length]}` : "";
}
