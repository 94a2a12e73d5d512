// The manual's pages link to files, as a Markdown viewer expects. This points links to other pages
// at their modules, and the rest at the package's directory or, on the web, at docs.rs. It also
// replaces the image of each figure with the SVG that the macro `figure!` has put into the page.
{
  const script = document.currentScript;
  const isLocal = location.protocol === "file:";
  // Unlike a checkout, a package from a registry lacks the directories of the other packages.
  const isUnpacked = script.dataset.package.endsWith(`quorate-${script.dataset.version}`);
  const source = (target) => {
    const { pathname, hash } = new URL(target, "file:///docs/");
    const [, companion, path] = /^\/(cli|anchors)(\/.*)$/.exec(pathname) ?? [];
    if (isLocal && !(companion && isUnpacked)) {
      const root = script.dataset.package.replaceAll("\\", "/").replace(/^\/?/, "/");
      return `file://${encodeURI(root)}${pathname}${hash}`;
    }
    return companion
      ? `https://docs.rs/crate/quorate-${companion}/latest/source${path}`
      : `https://docs.rs/crate/quorate/${script.dataset.version}/source${pathname}`;
  };
  // A relative path that rustdoc has not generated.
  const isFile = (target) => /^[\w.][\w./-]*(#.*)?$/.test(target) && !/\.html(#|$)/.test(target);

  for (const link of script.parentElement.querySelectorAll("a[href]")) {
    const target = link.getAttribute("href");
    if (!isFile(target)) continue;
    const [, page, anchor = ""] = /^([\w-]+)\.md(#.*)?$/.exec(target) ?? [];
    link.href = page ? `../${page.replaceAll("-", "_")}/index.html${anchor}` : source(target);
  }
  for (const image of script.parentElement.querySelectorAll("img[src]")) {
    const target = image.getAttribute("src");
    if (!isFile(target)) continue;
    const figure = script.parentElement.querySelector(`script[data-figure="${target}"]`);
    if (figure) {
      // Unlike an image, inline SVG takes the colors of rustdoc's theme.
      image.outerHTML = figure.textContent;
    } else if (isLocal) {
      image.src = source(target);
    } else {
      // docs.rs serves a source file only inside a page of its own.
      const link = document.createElement("a");
      link.href = source(target);
      link.textContent = image.alt || target;
      image.replaceWith(link);
    }
  }
}
