# Zensical's configuration. tools/docs_site.py copies it to build/docs and appends the navigation.
site_name: RaftKV
docs_dir: source
site_dir: site
strict: true
use_directory_urls: false
extra_css: [site.css]
validation:
  links:
    not_found: warn
    anchors: warn
theme:
  font: false # The site loads nothing from other hosts.
  features: [content.code.copy, navigation.footer, navigation.tabs, navigation.top, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}
# Only the syntax that GitHub renders too.
markdown_extensions:
  - pymdownx.betterem
  - pymdownx.highlight: {pygments_lang_class: true}
  - pymdownx.superfences
  - pymdownx.tasklist: {custom_checkbox: true}
  - sane_lists
  - tables
  - toc:
      permalink: true
      toc_depth: 3
      # Derives the same anchors as GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
