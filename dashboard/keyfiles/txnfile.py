"""The input file of ``trex txn``: see ``voters.txnfile``."""

from trex_paxos.voters.txnfile import TXN_FILE_BYTES_MAX, FileError, TxnFile, read_txn

__all__ = ["TXN_FILE_BYTES_MAX", "FileError", "TxnFile", "read_txn"]
