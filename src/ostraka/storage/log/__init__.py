"""The write-ahead log, and the second copy of terms and votes."""
