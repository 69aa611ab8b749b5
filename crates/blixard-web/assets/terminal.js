// The terminal of a VM. src/terminal.rs describes the messages on its WebSocket.

import { FitAddon } from "./vendor/addon-fit.js";
import { Terminal } from "./vendor/xterm.js";

const MESSAGE_MAX = 16 << 10;

const element = /** @type {HTMLElement} */ (document.getElementById("terminal"));
const status = /** @type {HTMLElement} */ (document.getElementById("terminal-status"));
const button = /** @type {HTMLElement} */ (document.getElementById("connect"));

const terminal = new Terminal({
  fontFamily: getComputedStyle(element).fontFamily,
  fontSize: 13,
  scrollback: 5000,
  theme: { background: "#0c0f16", foreground: "#dde2ec" },
});
const fitter = new FitAddon();
terminal.loadAddon(fitter);
terminal.open(element);
fitter.fit();
// A link from another website must not open a root shell.
let socket = document.referrer.startsWith(document.baseURI) ? connect() : null;

/** @param {string | Uint8Array} message */
function send(message) {
  if (socket?.readyState === WebSocket.OPEN) socket.send(message);
}

function connect() {
  button.hidden = true;
  status.textContent = "Connecting…";
  const url = new URL(element.dataset.socket ?? "", document.baseURI);
  url.protocol = url.protocol.replace("http", "ws");
  url.searchParams.set("rows", String(terminal.rows));
  url.searchParams.set("columns", String(terminal.cols));
  const opened = new WebSocket(url);
  let reason = "cannot open a WebSocket; a reverse proxy must pass on the Upgrade header";
  opened.binaryType = "arraybuffer";
  opened.addEventListener("open", () => {
    reason = "the connection was lost";
    status.textContent = "Connected";
    terminal.focus();
  });
  opened.addEventListener("message", ({ data }) => {
    if (typeof data === "string") reason = data;
    else terminal.write(new Uint8Array(data), () => send(JSON.stringify({ type: "drawn" })));
  });
  opened.addEventListener("close", () => {
    status.textContent = `Disconnected: ${reason}`;
    button.hidden = false;
  });
  return opened;
}

terminal.onData((text) => {
  const bytes = new TextEncoder().encode(text);
  for (let start = 0; start < bytes.length; start += MESSAGE_MAX) send(bytes.subarray(start, start + MESSAGE_MAX));
});
terminal.onResize(() => send(JSON.stringify({ type: "resize", rows: terminal.rows, columns: terminal.cols })));
terminal.attachCustomKeyEventHandler((event) => {
  const leaves = event.ctrlKey && event.key === "]";
  if (leaves) document.getElementById("main")?.focus();
  return !leaves && socket?.readyState === WebSocket.OPEN;
});
new ResizeObserver(() => fitter.fit()).observe(element);
button.addEventListener("click", () => {
  terminal.reset();
  socket = connect();
});
