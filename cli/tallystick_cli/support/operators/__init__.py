"""What operators' commands share: proposals, providers and the nodes' health."""
