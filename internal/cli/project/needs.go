package project

import "strings"

// projectLabel marks a Dockerfile that Fairlead has written, even if its user has edited it since.
const projectLabel = "\nLABEL dev.fairlead.project=true\n"

// Needs is what a project asks of its deploy, besides its image.
type Needs struct {
	Procfile
	// Volume is the directory of its database, if that is a file.
	Volume string
}

// NeedsOf returns the needs of the project in dir. It has none unless its Dockerfile is marked, because a Procfile may be
// left over from another platform.
func NeedsOf(dir, dockerfile string) (Needs, error) {
	text, err := readText(dockerfile)
	if err != nil || !strings.Contains(text, projectLabel) {
		return Needs{}, err
	}
	p, err := ReadProcfile(dir)
	return Needs{Procfile: p, Volume: find(`(?m)^VOLUME (/\S+)$`, text)}, err
}
