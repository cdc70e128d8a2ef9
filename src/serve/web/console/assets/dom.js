// Elements that all views use. Strings become text nodes, never markup.

import { isDenied } from "./api.js";

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | number | undefined>} Attributes */

/** @template {Element} E @param {E} element @param {Attributes} attributes @param {Child[]} children */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined) element.setAttribute(name, String(value));
  }
  for (const child of children) if (child) element.append(child);
  return element;
}

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag @param {Attributes | string} attributes A string is the class. @param {Child[]} children
 */
export function html(tag, attributes = {}, ...children) {
  const named = typeof attributes === "string" ? { class: attributes } : attributes;
  return fill(document.createElement(tag), named, children);
}

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Gives an element these children. Keeps the nodes that it can, so that selections, focus and clicks survive an update.
 * The children must have no listeners.
 * @param {Element} parent @param {Child[]} children
 */
export function show(parent, ...children) {
  const wanted = [...html("div", {}, ...children).childNodes];
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
  wanted.forEach((fresh, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(fresh);
    else if (old.isEqualNode(fresh)) return;
    else if (old instanceof Element && old.cloneNode().isEqualNode(fresh.cloneNode())) show(old, ...fresh.childNodes);
    else old.replaceWith(fresh);
  });
}

/** @param {string} title @param {Child} note @param {Child[]} children */
export function card(title, note, ...children) {
  const head = html("div", "card-head", html("h2", {}, title), html("span", "note", note));
  return html("section", { class: "card", "aria-label": title }, head, ...children);
}

/** @param {"good" | "warning" | "problem" | "accent" | "plain"} kind @param {string} text */
export const badge = (kind, text) => html("span", `badge ${kind}`, text);

/** @param {"warning" | "problem"} kind @param {string} title @param {Child[]} details */
export function notice(kind, title, ...details) {
  return html("div", { class: `notice ${kind}`, role: "alert" }, html("strong", {}, title), html("p", {}, ...details));
}

/** @param {unknown} error @param {string} remedy What to do if the permission is missing. */
export function failure(error, remedy) {
  if (isDenied(error)) return notice("warning", "Permission denied", remedy);
  return notice("problem", "The request failed", error instanceof Error ? error.message : String(error));
}

/** Returns a text with its parts between backticks as code. @param {string} text */
export function withCode(text, prefix = "") {
  return text.split("`").map((part, index) => (index % 2 ? html("code", {}, prefix + part) : part));
}

/** @param {string} text */
export const empty = (text) => html("p", "empty", text);

/** @param {string[]} titles A leading # marks a column of numbers. @param {Child[][]} rows */
export function table(titles, rows) {
  const kind = (/** @type {number} */ column) => ({ class: titles[column]?.startsWith("#") ? "number" : undefined });
  const head = html("tr", {}, ...titles.map((title, column) => html("th", kind(column), title.replace("#", ""))));
  const body = rows.map((row) => html("tr", {}, ...row.map((cell, column) => html("td", kind(column), cell))));
  return html("div", "scroll", html("table", {}, html("thead", {}, head), html("tbody", {}, ...body)));
}

/** @param {number} share */
export function bar(share) {
  const width = `${Math.min(100, share * 100 || 0).toFixed(1)}%`;
  return svg("svg", { class: "bar", "aria-hidden": "true" }, svg("rect", { width, height: "100%" }));
}

/** Returns the address of a view. @param {string} view @param {Record<string, string>} parameters */
export const address = (view, parameters) => `#${view}?${new URLSearchParams(parameters)}`;

/** Returns a form that opens a view at a prefix. @param {string} view @param {string} prefix @param {string} action */
export function prefixForm(view, prefix, action) {
  const input = html("input", {
    value: prefix,
    placeholder: "Prefix, such as /registry/",
    "aria-label": "Prefix",
    autocapitalize: "none",
    spellcheck: "false",
  });
  const form = html("form", "search", input, html("button", "primary", action));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    history.pushState(null, "", address(view, { prefix: input.value }));
    // Also if the address is the same as before: the button then reloads the view.
    dispatchEvent(new HashChangeEvent("hashchange"));
  });
  return form;
}
