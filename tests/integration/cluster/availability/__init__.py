"""What clients see while a member, a disk or a link fails."""
