// The JSON gateway of the member: calls with the user's token, and bytes as text.

const LOGIN = "ostraka-login"; // In the storage of this tab: the login with a password.
const LOGGED_OUT = "ostraka-logged-out"; // In the storage of all tabs: the path of the page at the last logout.

// `ostraka dashboard` opens the page with this query, and replaces this word by a token for its certificate.
const hasCertificate = location.search === "?certificate";
const certificateLogin = { user: "administrator", token: "certificate" }; // `findings` learns the name.

// The user and the token; both are undefined without a login.
function currentLogin() {
  const usesCertificate = hasCertificate && localStorage.getItem(LOGGED_OUT) !== location.pathname;
  return JSON.parse(sessionStorage.getItem(LOGIN)) ?? (usesCertificate ? certificateLogin : {});
}

const REFUSALS = [ // The server's texts, and what the page says instead.
  [/user name is empty/, "Log in to see this."],
  [/invalid auth token/, "Your login has expired: log in again."],
  [/authentication failed/, "The user or the password is wrong."],
  [/permission denied/, "You have no permission for this."],
  [/etcdserver: no leader/, "This needs a majority of the members, but this member has no leader. If that lasts, see the view Cluster."],
  [/etcdserver: leader changed/, "The leader has changed during the request."],
  [/etcdserver: request timed out|context deadline exceeded|outcome is unknown: timed out/, "The request has timed out, perhaps because no majority of the members answers. If that lasts, see the view Cluster."],
];

class Refused extends Error {
  constructor(status, code, text) {
    super(REFUSALS.find(([pattern]) => pattern.test(text))?.[1] ?? text);
    this.isNotExecuted = (status < 500 && status !== 408 && status !== 499) || /etcdserver: no leader/.test(text); // The others include timeouts.
    this.isForbidden = /permission denied/.test(text);
    this.needsLogin = code === 16 || /user name is empty|invalid auth token/.test(text);
  }
}

// Call a method, such as "kv/range". Throws Refused with the server's reason. All URLs are relative, because a proxy may
// add a prefix to their paths.
const call = (method, body = {}, keyspace = "") => post(`../v3/${method}`, body, keyspace);

// A handler of errors that gives this result if the user lacks a permission.
const ifForbidden = (result) => (error) => (error.isForbidden ? result : Promise.reject(error));

// Send a request with the user's token. Throws Refused with the server's reason.
async function post(url, body, keyspace = "", headers = {}) {
  const { token } = currentLogin();
  const answer = await fetch(url, {
    method: "POST",
    headers: {
      "content-type": "application/json",
      "x-ostraka-page": "1", // Behind a proxy, this proves that no other site sends the request.
      ...headers,
      ...(token && { authorization: token }),
      ...(keyspace && { "grpc-metadata-ostraka-keyspace": keyspace }),
    },
    body: JSON.stringify(body),
  }).catch(() => Promise.reject(new Error("The member doesn't answer.")));
  const found = await answer.json().catch(() => ({ message: `the member answered ${answer.status}` }));
  if (!answer.ok) throw new Refused(answer.status, found.code, found.message ?? String(answer.status));
  return found;
}

// The findings, with the details that this user may see; null without a login.
async function findings() {
  const { token } = currentLogin();
  const answer = token && await fetch("findings", { headers: { authorization: token } });
  if (token !== currentLogin().token) return null; // The answer is for the user before.
  if (answer?.headers.get("ostraka-user")) certificateLogin.user = decodeURIComponent(answer.headers.get("ostraka-user"));
  if (answer?.status === 401) logout(); // The token has expired.
  return answer?.ok ? answer.json() : null;
}

const isLoggedIn = () => currentLogin().token !== undefined;

function logout() {
  sessionStorage.removeItem(LOGIN);
  if (hasCertificate) localStorage.setItem(LOGGED_OUT, location.pathname);
}

async function login(user, password) {
  logout();
  const { token } = await call("auth/authenticate", { name: user, password });
  sessionStorage.setItem(LOGIN, JSON.stringify({ user, token }));
}

function loginWithCertificate() {
  logout();
  localStorage.removeItem(LOGGED_OUT);
}

const permissions = new Map(); // By the revision of the permissions, keyspace and key, for the present user.

// False if the user may not change this key. The member checks the permissions for all of a transaction, but this one
// never puts: no version is negative.
async function mayChange(key, keyspace) {
  if (!isLoggedIn()) return true;
  const place = `${overview?.auth_revision}/${keyspace}/${key}`;
  if (!permissions.has(place) && hasLeader()) {
    const request = {
      compare: [{ key: toBase64(key), target: "VERSION", result: "LESS", version: "0" }],
      success: [{ request_put: { key: toBase64(key) } }],
    };
    permissions.set(place, await call("kv/txn", request, keyspace).then(() => true, (error) => !error.isForbidden));
  }
  return permissions.get(place) ?? true;
}

// Keys and values are bytes. Here they are strings with a character for each byte, so that they can be compared.

const toBase64 = btoa;
const fromBase64 = (text) => atob(text ?? "");
const encode = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

// Bytes as text; null if they are not UTF-8 text.
function decode(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(bytes, (each) => each.charCodeAt(0)));
    return /[\x00-\x08\x0e-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

const hexOf = (character, digits = 2) => character.codePointAt(0).toString(16).padStart(digits, "0");

// Bytes as readable text, with escapes if they are not UTF-8.
const readable = (bytes) => decode(bytes) ?? bytes.replace(/[^\x20-\x7e]/g, (each) => `\\x${hexOf(each)}`);

const INVISIBLE = /((?! )[\p{Cc}\p{Cf}\p{Z}␣])/gu; // It includes the mark for a space.

// Text with escapes for its invisible characters, and with a mark for each of these spaces.
function visible(text, spaces) {
  const escape = (each) => ({ "\t": "\\t", "\n": "\\n", "\r": "\\r" })[each] ?? `\\u${hexOf(each, 4)}`;
  return text.replace(INVISIBLE, escape).replace(spaces, (run) => "␣".repeat(run.length));
}

// A key as text. A browser would not show its outer spaces, nor repeated ones. A backslash is doubled, unlike that of an escape.
const shown = (bytes) => visible(readable(bytes.replaceAll("\\", "\\\\")), /^ +| {2,}| $/g);
