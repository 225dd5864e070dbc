// This file finds the statements of a text, to choose how it waits and which foreign keys it gets. The library splits what it runs.

package dqlitepy

import (
	"regexp"
	"strings"
)

const (
	quoted  = `'[^']*'|"[^"]*"|\[[^\]]*\]|` + "`[^`]*`"
	comment = `--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/`
	blank   = `(?:\s|` + comment + `)*`
)

var (
	upToSemicolon = regexp.MustCompile(`(?:` + quoted + `|` + comment + `|[^;])+`)
	onlyBlank     = regexp.MustCompile(`^` + blank + `$`)
)

// statementsOf may take one statement for several, as it does with a trigger, but never the reverse.
func statementsOf(query string) (found []string) {
	if !hasInnerSemicolon(query) {
		return []string{query}
	}
	for _, part := range upToSemicolon.FindAllString(query, -1) {
		if !onlyBlank.MatchString(part) {
			found = append(found, part)
		}
	}
	return found
}

func hasInnerSemicolon(query string) bool {
	return strings.Contains(strings.TrimRight(query, "; \t\r\n"), ";")
}

func isSingle(query string) bool { return !hasInnerSemicolon(query) || len(statementsOf(query)) == 1 }

func isSelect(query string) bool { return kindOf(query) == kindSelect && isSingle(query) }
