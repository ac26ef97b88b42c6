# `make docs` builds this site in .build/site, and fails on a broken link.
site_name: Tallystick
site_description: A replicated, signed ledger for selling compute, from tokens to GPU-seconds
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
  - Core:
      - index.md
      - getting-started.md
      - guides/nodes.md
      - operations/backup.md
      - guides/load-testing.md
  - Sell:
      - guides/shop.md
      - guides/gateway.md
      - guides/teams.md
      - guides/top-up.md
      - guides/console.md
      - guides/metering.md
      - guides/admin-api.md
      - operations/shop.md
      - operations/gateway-database.md
      - guides/usage-events.md
      - guides/hub.md
      - guides/routing.md
      - guides/reconcile.md
  - Settle:
      - guides/shared-ledger.md
      - guides/netting.md
      - guides/first-year.md
      - guides/statements.md
      - guides/proofs.md
  - Build:
      - guides/sdk.md
      - guides/payments.md
      - guides/keys.md
      - guides/price-lists.md
  - Operate:
      - operations/deploy.md
      - operations/containers.md
      - operations/load-balancers.md
      - operations/capacity.md
      - operations/monitoring.md
      - operations/restart.md
      - operations/upgrade.md
      - operations/certificates.md
      - operations/membership.md
      - operations/production-backups.md
      - operations/archive.md
      - operations/disaster-recovery.md
      - operations/after-a-restore.md
      - operations/security.md
  - Extras:
      - guides/cross-ledger.md
  - Reference:
      - concepts.md
      - limits.md
      - tested.md
      - reference/settings.md
      - reference/errors.md
      - reference/call-endings.md
      - reference/metrics.md
      - reference/recovery.md
      - reference/python-client.md
      - reference/python-types.md
      - reference/python-errors.md
      - reference/command-line.md
      - reference/commands.md
      - reference/grpc.md
      - reference/public-api.md
      - reference/glossary.md
      - reference/long-calls.md
      - Changelog: repository/CHANGELOG.md
  - Internals:
      - architecture.md
      - benchmarks.md
      - internals/format.md
      - internals/semantics.md
      - internals/access-control.md
      - internals/adr/README.md
      - Contributing: repository/CONTRIBUTING.md
