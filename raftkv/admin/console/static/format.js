// Formats numbers and keys. In this code, a key is a string with one character per byte.

import { html } from "./dom.js";

const integers = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export const number = (value) => (value == null ? "–" : integers.format(value));
export const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
export const sum = (values) => values.reduce((total, value) => total + value, 0);

export const clock = (time = Date.now()) => new Date(time).toLocaleTimeString("en-GB");

export function size(bytes) {
  if (bytes == null) return "–";
  const power = Math.floor(Math.log2(Math.max(bytes, 1)) / 10);
  return power === 0 ? `${bytes} B` : `${(bytes / 1024 ** power).toFixed(1)} ${" KMGTPE"[power]}iB`;
}

export function duration(seconds) {
  if (seconds == null) return "–";
  return seconds < 1 ? `${(seconds * 1000).toFixed(seconds < 0.01 ? 1 : 0)} ms` : `${seconds.toFixed(1)} s`;
}

const encode = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
const escapeBytes = (bytes) => bytes.replace(/./gs, (byte) => `\\x${byte.charCodeAt().toString(16).padStart(2, "0")}`);

/** An escape in a key. Printable ASCII has none, except for the backslash, so C:\x64 is ordinary text. */
export const ESCAPE = /\\x([0189a-fA-F][\da-fA-F]|5[cC]|7[fF])/g;

/** Return a key as text. Invisible characters, invalid UTF-8 and a backslash that could be misread become escapes. */
export function showKey(key) {
  const bytes = key.replace(ESCAPE, "\\x5cx$1");
  try {
    const text = utf8.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt()));
    return text.replace(/\p{C}/gu, (character) => escapeBytes(encode(character)));
  } catch {
    return bytes.replace(/[^ -~]/g, escapeBytes);
  }
}

/** The inverse of showKey. */
export const parseKey = (text) => encode(text).replace(ESCAPE, (_, hex) => String.fromCharCode(`0x${hex}`));

/** Return the key or prefix in a parameter of the URL. It has the form of showKey, which users can type. */
export const keyParameter = (query, name) => parseKey(query.get(name) ?? "");

/** A link that opens a key, among the other keys of its folder. */
export function keyLink(key, { text = showKey(key), ...query } = {}) {
  const prefix = key.slice(0, key.lastIndexOf("/") + 1);
  const parameters = new URLSearchParams({ prefix: showKey(prefix), key: showKey(key), ...query });
  return html("a.mono", { href: `#keys?${parameters}` }, text);
}
