package mvcc

type Stream = stream
