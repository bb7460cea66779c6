package forebay

import "testing"

func TestClassify(t *testing.T) {
	for want, texts := range map[kind][]string{
		read: {
			"/* a /* nested; */ one */ -- b\n ((SeLeCt 1))", "WITH a AS (TABLE b) TABLE a; -- done",
			`SELECT ';', 'it''s; ok', ";", $a$ $$; $a$, $1;`,
		},
		write:          {"COPY t FROM STDIN", "UPDATE t SET a = ';' ;;"},
		begin:          {"BEGIN;", "START TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY"},
		beginStrict:    {"BEGIN ISOLATION LEVEL SERIALIZABLE"},
		commit:         {"END", "COMMIT AND NO CHAIN"},
		commitAndChain: {"COMMIT WORK AND CHAIN"},
		rollback:       {"ABORT"},
		harmless:       {"ROLLBACK TO prepared", "ROLLBACK AND CHAIN", "SHOW ALL"},
		other:          {"", "/* open", "SET a = 1", "COMMIT PREPARED 'a'", "selected"},
		opaque: {
			"SELECT 1; SELECT 2", "SELECT a$b$; DELETE FROM t", `SELECT E'\''; DELETE FROM t --'`,
			"PREPARE TRANSACTION 'a'",
		},
	} {
		for _, text := range texts {
			if got := classify(text); got != want {
				t.Errorf("%q: got kind %d, want %d", text, got, want)
			}
		}
	}
}
