package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
)

// exceptions holds the lines of the file of accepted differences for one package.
type exceptions struct {
	reasons map[string]string // why a test's result may differ
	renamed map[string]string // the current name of a private identifier or import
}

var acceptedLine = regexp.MustCompile(`^(\S+) (\S+) (\S+) (corrected|wording|private|renamed): (.+)$`)

// readAccepted returns the accepted differences from a release, by package.
func readAccepted(path, release string) (map[string]exceptions, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	all := map[string]exceptions{}
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.Join(strings.Fields(line), " ")
		if line == "" || line[0] == '#' {
			continue
		}
		match := acceptedLine.FindStringSubmatch(line)
		if match == nil {
			return nil, fmt.Errorf(`%s:%d: expected RELEASE PACKAGE NAME, then "corrected:", "wording:", "private:" or "renamed:" and its text`, path, i+1)
		}
		if match[1] != release {
			continue
		}
		pkg := match[2]
		name := match[3]
		kind := match[4]
		value := match[5]
		if _, ok := all[pkg]; !ok {
			all[pkg] = exceptions{reasons: map[string]string{}, renamed: map[string]string{}}
		}
		if kind == "renamed" {
			all[pkg].renamed[name] = value
		} else {
			all[pkg].reasons[name] = kind + ": " + value
		}
	}
	return all, nil
}
