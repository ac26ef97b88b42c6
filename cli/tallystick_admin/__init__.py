"""Administration of a ledger: genesis, nodes, certificates, backups and audits."""
