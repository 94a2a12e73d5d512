# Changelog: **Rename `next_async` to `next`, and iterate with `blocking()`.**
edit 's/next_async()/next()/' docs/data-model.md
