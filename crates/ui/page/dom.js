// Builds and updates elements. Text is never parsed as HTML here.

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {(event: MouseEvent) => void} Click */
/** @typedef {Record<string, string | number | boolean | null | Click>} Attributes */

const SVG_TAGS = new Set(["svg", "path"]);

/**
 * Creates an element from a name such as `button.chip.good`. An attribute that is `false` or `null` is left out.
 * @param {string} name
 * @param {Attributes} attributes
 * @param {...(Child | Child[])} children
 */
export function element(name, attributes = {}, ...children) {
  const [tag = "div", ...classes] = name.split(".");
  const made = SVG_TAGS.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  made.classList.add(...classes.filter(Boolean));
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === "function") made.onclick = value;
    else if (value !== false && value !== null) setAttribute(made, key, value === true ? "" : String(value));
  }
  made.append(...present(children));
  return made;
}

/**
 * @param {HTMLElement | SVGElement} target
 * @param {string} key
 * @param {string} value
 */
function setAttribute(target, key, value) {
  // The page's security policy forbids the attribute `style`, but not the property.
  if (key === "style") target.style.cssText = value;
  else target.setAttribute(key, value);
}

/** @param {(Child | Child[])[]} children */
function present(children) {
  return children.flat().filter((child) => child !== false && child !== null && child !== undefined);
}

/**
 * Gives an element these children. It keeps the elements that are there, so that focus, scrolling and a click survive an update.
 * @param {Element} parent
 * @param {...(Child | Child[])} children
 */
export function update(parent, ...children) {
  const wanted = present(children).map((child) => (typeof child === "string" ? new Text(child) : child));
  wanted.forEach((child, index) => {
    const old = parent.childNodes[index];
    if (old) adapt(old, child);
    else parent.append(child);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/**
 * @param {ChildNode} old
 * @param {Node} wanted
 */
function adapt(old, wanted) {
  if (!isElement(old) || !isElement(wanted) || old.nodeName !== wanted.nodeName) {
    if (!old.isEqualNode(wanted)) old.replaceWith(wanted);
    return;
  }
  for (const key of old.getAttributeNames()) if (!wanted.hasAttribute(key)) old.removeAttribute(key);
  for (const { name, value } of wanted.attributes) if (old.getAttribute(name) !== value) setAttribute(old, name, value);
  old.onclick = wanted.onclick;
  update(old, [...wanted.childNodes]);
}

/** @param {Node} node */
function isElement(node) {
  return node instanceof HTMLElement || node instanceof SVGElement;
}

/**
 * Finds an element of `index.html`.
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} type
 */
export function find(id, type) {
  const found = document.getElementById(id);
  if (found instanceof type) return found;
  throw new Error(`the page has no such element: ${id}`);
}

/** @param {string} id */
export const area = (id) => find(id, HTMLElement);

/**
 * A shape for each tone, so that nothing depends on telling colours apart.
 * @param {Tone} tone
 */
export const mark = (tone) => element(`i.mark.${tone}`);

/**
 * Shows what stands between backticks as code.
 * @param {string} text
 */
export const prose = (text) => text.split("`").map((part, index) => (index % 2 ? element("code", {}, part) : part));

/** @param {At} at */
export function clock(at) {
  const tenths = Math.floor(at / 1e5);
  return `${Math.floor(tenths / 600)}:${((tenths % 600) / 10).toFixed(1).padStart(4, "0")}`;
}
