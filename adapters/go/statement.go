package forebay

import (
	"regexp"
	"slices"
	"strings"
)

// kind classifies a statement by its first words, as docs/writing-an-adapter.md specifies.
type kind int

const (
	harmless kind = iota
	// A SELECT or WITH. It counts as other unless Forebay says that it only reads.
	read
	write
	begin
	// Begins a transaction with another isolation level than READ COMMITTED.
	beginStrict
	commit
	commitAndChain
	rollback
	// May write, and may change the session.
	other
	// Like other, and may also begin or end a transaction.
	opaque
)

func (k kind) mayWrite() bool {
	return k == write || k == other || k == opaque
}

var (
	token = regexp.MustCompile(`^(?:--[^\n\r]*|/\*|'[^']*'|"[^"]*"` +
		`|\$(?:[a-zA-Z_[:^ascii:]][\w[:^ascii:]]*)?\$|[\w[:^ascii:]][\w$[:^ascii:]]*|.)`)
	commentMark = regexp.MustCompile(`/\*|\*/`)
	plainBegin  = regexp.MustCompile(
		`^\w+(?: (?:work|transaction|isolation level read committed|read only|read write|[,;]))*$`)
)

func classify(text string) kind {
	if hasSeveralStatements(text) {
		return opaque
	}
	switch first, _ := nextToken(text); first {
	case "select", "with":
		return read
	case "insert", "update", "delete", "merge", "copy":
		return write
	case "savepoint", "release", "show":
		return harmless
	case "begin", "start":
		if plainBegin.MatchString(strings.Join(tokens(text), " ")) {
			return begin
		}
		return beginStrict
	case "commit", "end":
		return classifyEnd(tokens(text), commit, commitAndChain)
	case "rollback", "abort":
		return classifyEnd(tokens(text), rollback, harmless)
	case "prepare":
		// PREPARE TRANSACTION ends the transaction.
		return opaque
	default:
		return other
	}
}

func classifyEnd(words []string, ending, continuing kind) kind {
	has := func(word string) bool { return slices.Contains(words, word) }
	switch {
	case has("to"):
		return continuing
	case has("prepared"):
		return other
	case has("chain") && !has("no"):
		return continuing
	default:
		return ending
	}
}

func hasSeveralStatements(text string) bool {
	if !strings.Contains(strings.TrimRight(text, "; \t\r\n"), ";") {
		return false
	}
	ended := false
	for word, rest := nextToken(text); word != ""; word, rest = nextToken(rest) {
		// A setting decides whether a backslash escapes a quote, so the string's end is unknown.
		if word == ";" {
			ended = true
		} else if ended || strings.HasSuffix(word, `\'`) {
			return true
		}
	}
	return false
}

func tokens(text string) (words []string) {
	for word, rest := nextToken(text); word != ""; word, rest = nextToken(rest) {
		words = append(words, word)
	}
	return words
}

// nextToken returns the first token in lower case, or "" at the end. It skips comments, dollar
// quotes and opening parentheses.
func nextToken(text string) (word, rest string) {
	for {
		text = strings.TrimLeft(text, "( \t\r\n\f\v")
		word = token.FindString(text)
		text = text[len(word):]
		switch {
		case word == "/*":
			text = skipComment(text)
		case len(word) > 1 && word[0] == '$':
			_, text, _ = strings.Cut(text, word)
		case !strings.HasPrefix(word, "--"):
			return strings.ToLower(word), text
		}
	}
}

// Postgres' comments nest.
func skipComment(text string) string {
	for depth := 1; depth > 0; {
		mark := commentMark.FindStringIndex(text)
		if mark == nil {
			return ""
		}
		if text[mark[0]] == '/' {
			depth++
		} else {
			depth--
		}
		text = text[mark[1]:]
	}
	return text
}
