# `make docs` builds this site in .build/site, and fails on a broken link.
site_name: Tallystick
site_description: A replicated, signed ledger for paying for AI compute token by token
docs_dir: ../.build/docs # filled by hooks.py
site_dir: ../.build/site
use_directory_urls: false # so that the site also opens from disk; only search needs a web server
strict: true
hooks: [hooks.py]
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  /internals/adr/0*.md
  /repository/

theme:
  name: material
  font: false # no requests to other hosts
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default, primary: teal, accent: teal }
    - { media: "(prefers-color-scheme: dark)", scheme: slate, primary: teal, accent: teal }

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: { permalink: true, toc_depth: 3 }

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [../client, ../ledger]
          options:
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            show_bases: false
            show_if_no_docstring: true
            merge_init_into_class: true
            separate_signature: true
            show_signature_annotations: true
            docstring_section_style: list
            docstring_options: { warnings: false }
            filters: ["!^_", "^__call__$"]
            members_order: source

nav:
  - Start:
      - index.md
      - getting-started.md
      - concepts.md
  - Guides:
      - guides/use-cases.md
      - guides/local-development.md
      - guides/shop.md
      - guides/gateway.md
      - guides/routing.md
      - guides/hub.md
      - guides/marketplace.md
      - guides/console.md
      - guides/top-up.md
      - guides/teams.md
      - guides/admin-api.md
      - guides/metering.md
      - guides/sdk.md
      - guides/grpc.md
      - guides/changes.md
      - guides/payments.md
      - guides/idempotency.md
      - guides/keys.md
      - guides/limits.md
      - guides/price-lists.md
      - guides/selling.md
      - guides/statements.md
      - guides/reconcile.md
      - guides/proofs.md
      - guides/cross-ledger.md
      - guides/demo.md
  - Operations:
      - operations/deploy.md
      - operations/containers.md
      - operations/gateway-database.md
      - operations/membership.md
      - operations/upgrade.md
      - operations/backup.md
      - operations/disaster-recovery.md
      - operations/monitoring.md
      - operations/troubleshooting.md
      - operations/security.md
  - Reference:
      - reference/python-client.md
      - reference/python-types.md
      - reference/python-errors.md
      - reference/command-line.md
      - reference/commands.md
      - reference/public-api.md
      - reference/glossary.md
      - Changelog: repository/CHANGELOG.md
  - Internals:
      - architecture.md
      - benchmarks.md
      - internals/format.md
      - internals/semantics.md
      - internals/authority.md
      - internals/adr/README.md
      - Contributing: repository/CONTRIBUTING.md
