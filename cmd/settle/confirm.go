package main

import (
	"bufio"
	"errors"
	"fmt"
	"strings"
)

// confirmation says whether a command makes its change, and whether it asks first.
type confirmation struct {
	verb        string // the command's name, such as delete
	yes, dryRun bool
}

// confirm returns nil if -yes is set or the user agrees.
func (s *shell) confirm(question string) error {
	switch {
	case s.yes:
		return nil
	case !s.interactive:
		return usageErrorf("%s needs confirmation, but the input is not a terminal; add -yes, or -dry-run to change nothing", s.verb)
	case !s.askYesNo(question):
		return errors.New("nothing was changed")
	}
	return nil
}

// askYesNo asks the user a yes-or-no question.
func (s *shell) askYesNo(question string) bool {
	fmt.Fprintf(s.errs, "%s [y/N] ", printable(question))
	answer, _ := bufio.NewReader(s.in).ReadString('\n')
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}
