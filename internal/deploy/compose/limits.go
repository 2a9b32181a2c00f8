package compose

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file limits how much a project can grow as it is loaded. Each of its files is also within the limits of
// package userfile. docs/reference/import.md states these.

const (
	// maxServices is low because each private service lists all that may call it.
	maxServices = 200
	// maxDocuments counts an included file each time that it is included.
	maxDocuments = 500
	maxPorts     = 100_000
	// maxLineVariables bounds the work of compose-go, which searches the rest of a line again after each variable.
	maxLineVariables = 200
)

// projectSize is what has been loaded so far. Its methods return an error once that is beyond a limit.
type projectSize struct {
	services         map[string]bool
	documents, ports int
	bytes            int // of files, of the values of variables, and of what services read from other files
}

func (s *projectSize) addBytes(n int) error {
	if s.bytes += n; s.bytes > userfile.MaxExpandedBytes {
		return fmt.Errorf("with its variables and the files that it names, the project is larger than %d MiB; "+
			"put large values in the image or in an external secret", userfile.MaxExpandedBytes>>20)
	}
	return nil
}

// addDocument counts a YAML document, whose services are given. env has the variables that are known before loading.
func (s *projectSize) addDocument(services map[string]any, env template.Mapping) error {
	s.documents++
	for name, service := range services {
		s.services[name] = true
		for _, entry := range listOf(fieldOf(service, "ports")) {
			text, _ := entry.(string)
			text, err := s.substitute(text, env)
			if err == nil { // otherwise compose-go reports it
				s.ports += portsIn(text)
			}
		}
	}
	switch {
	case s.documents > maxDocuments:
		return fmt.Errorf("the project loads more than %d files or documents; include each file once", maxDocuments)
	case len(s.services) > maxServices:
		return fmt.Errorf("the project declares more than %d services; split it into several applications", maxServices)
	case s.ports > maxPorts:
		return fmt.Errorf("the project publishes more than %d ports; remove the ranges, which services can call without them", maxPorts)
	}
	return nil
}

var portRange = naming.LazyRegexp(`(\d{1,5})-(\d{1,5})(/\w+)?$`)

// portsIn returns the number of the container's ports in the short syntax of an entry of ports.
func portsIn(entry string) int {
	m := portRange().FindStringSubmatch(entry)
	if m == nil {
		return 1
	}
	first, _ := strconv.Atoi(m[1])
	last, _ := strconv.Atoi(m[2])
	return max(last-first+1, 1)
}

// substitute is [template.Substitute] within the limits.
func (s *projectSize) substitute(text string, lookup template.Mapping) (string, error) {
	for line := range strings.Lines(text) {
		if strings.Count(line, "${") > maxLineVariables {
			return "", fmt.Errorf("a line has more than %d variables; split it", maxLineVariables)
		}
	}
	var tooLarge error
	text, err := template.Substitute(text, func(name string) (string, bool) {
		value, ok := lookup(name)
		if tooLarge = s.addBytes(len(value)); tooLarge != nil {
			return "", true
		}
		return value, ok
	})
	if tooLarge != nil {
		return "", tooLarge
	}
	return text, err
}

func bytesIn(values map[string]string) (n int) {
	for name, value := range values {
		n += len(name) + len(value)
	}
	return n
}
