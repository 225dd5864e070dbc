// Mermaid is large, so only pages with a diagram load it.
if (document.querySelector(".mermaid")) {
  const script = document.createElement("script");
  script.src = new URL("mermaid/dist/mermaid.tiny.js", document.currentScript.src);
  script.onload = () => {
    mermaid.initialize({ startOnLoad: false, theme: "neutral" });
    mermaid.run();
  };
  document.head.append(script);
}

// The search splits "--backup-keep" into common words, so results with the whole name have to come first.
if (window.Scorer) {
  const query = new URLSearchParams(location.search).get("q")?.trim();
  Scorer.score = ([, title, , , score]) => (title.endsWith(query) ? score + 100 : score);
}
