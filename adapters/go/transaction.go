package forebay

// status is a connection's transaction status. database/sql hides the one that Postgres sends, so
// it follows from the statements, and is unknown after a statement that could change it unseen.
type status int

const (
	idle status = iota
	inTransaction
	unknown
)

// transaction follows a connection's transactions, to tell when it may use the cache and must SYNC.
type transaction struct {
	status  status
	written bool
	// The transaction has failed, or may have another isolation level than READ COMMITTED.
	blocked bool
}

func (t *transaction) allowsCaching() bool {
	return t.status != unknown && !t.written && !t.blocked
}

// finish records the end of a statement, and reports whether it may have committed a write.
func (t *transaction) finish(k kind, failed bool) (committed bool) {
	switch k {
	case begin, beginStrict:
		t.blocked = t.blocked || k == beginStrict || t.status == unknown
		t.status = inTransaction
	case commit, commitAndChain, rollback:
		committed = t.written && k != rollback
		if !failed && k != commitAndChain {
			*t = transaction{}
		}
	case opaque:
		t.status, t.written = unknown, true
		return true
	default:
		if t.status != idle {
			t.written = t.written || k.mayWrite()
			t.blocked = t.blocked || failed
		}
		return k.mayWrite() && t.status != inTransaction
	}
	if failed {
		// The driver may not have sent the statement, for example with a canceled context.
		t.status = unknown
	}
	return committed
}

// resolve replaces an unknown status with Postgres' answer.
func (t *transaction) resolve(isOpen bool) {
	if isOpen {
		t.status, t.blocked = inTransaction, true
	} else {
		*t = transaction{}
	}
}
