"""`tallystick shop`: a ledger, a gateway and a console that are run, backed up and restored as one.

| module | job |
|---|---|
| directory | the shop's files and its saved state |
| setup | creates the ledger and the gateway |
| nodes | starts, moves and restarts the nodes on this machine |
| node_problems | lists what the nodes report, for the seller |
| contents | says which files a backup needs, and whether they are intact |
| backup_files | the encrypted copies, the heartbeat and the restore note in a backup |
| backup_process | keeps the backup current |
| backup | turns the backup on, and starts its process |
| fencing | keeps two shops from selling with one backup |
| rollback | notices that the shop is older than its backup |
| restore | gets the shop back |
| run | runs all parts until a signal |
"""
