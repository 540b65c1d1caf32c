for (const button of document.querySelectorAll("button[data-copy]")) {
  if (!navigator.clipboard) continue;
  button.hidden = false;
  button.addEventListener("click", async () => {
    await navigator.clipboard.writeText(button.dataset.copy);
    button.textContent = "Copied";
  });
}

const file = document.querySelector("#file");
if (file) {
  file.form.hidden = false;
  file.addEventListener("change", async () => {
    const status = document.querySelector("#imported");
    status.textContent = "…";
    try {
      const answer = await fetch("api/import", {
        method: "POST",
        headers: { "content-type": "text/csv" },
        body: file.files[0],
      });
      const result = await answer.json();
      status.textContent = answer.ok ? `${result.created} new, ${result.existing} existed already` : result.detail;
      if (answer.ok) {
        const home = new DOMParser().parseFromString(await (await fetch("./")).text(), "text/html");
        document.querySelector("#links").replaceWith(home.querySelector("#links"));
      }
    } catch (error) {
      status.textContent = error.message;
    }
    file.value = "";
  });
}
