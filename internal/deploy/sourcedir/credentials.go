package sourcedir

import (
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/git-pkgs/gitignore"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

var (
	// credentialFile matches the conventional names of files that hold passwords and keys.
	credentialFile = naming.LazyRegexp(`(?i)^(\.env([._-].*|rc|~)?|.*\.(env|key|p12|pfx|p8|ppk|jks|keystore|kdbx|tfvars|tfstate(\.backup)?)|` +
		`\.(netrc|npmrc|pypirc|pgpass|my\.cnf|git-credentials|dockercfg|s3cfg|vault-token|dev\.vars|secrets?|htpasswd|htdigest)|` +
		`env\.(prod|production|staging|dev|development|local)|(credentials|secrets?|client_secret.*|service.?account.*)\.(json|ya?ml|toml|ini|txt)|` +
		`id_(rsa|dsa|ecdsa|ed25519)|kubeconfig)$`)
	credentialDir = naming.LazyRegexp(`^\.(ssh|aws|azure|gnupg|kube|docker|terraform|secrets?)$`)
	sampleFile    = naming.LazyRegexp(`(?i)(^|[._-])(example|sample|template|dist|defaults)(\.env)?$`)
	// privatePattern matches the lines of a .gitignore that keep something private, as opposed to build output.
	privatePattern = naming.LazyRegexp(`(?i)secret|credential|passw|api.?key|service.?account|(^|[^a-z])` +
		`(creds?|tokens?|keys?|pem|certs?|private|auth|local|conf|config|settings|database|db|sql|sqlite3?|dump|backups?|bak)([^a-z]|$)`)
	// privateKey matches a key in PEM form, also within JSON, but not code that only mentions the header.
	privateKey = naming.LazyRegexp(`-----BEGIN [A-Z ]*PRIVATE KEY( BLOCK)?-----(\s|\\[rn])+([A-Za-z0-9+/]{20}|Proc-Type)|AGE-SECRET-KEY-1[A-Z0-9]{20}`)
	// packageDir matches the directories of third-party packages, whose sample keys are public and may be needed.
	packageDir = naming.LazyRegexp(`^(node_modules|site-packages|dist-packages|vendor)$`)
	// sourceFile matches code. Leaving it out for a key that it contains would only break the program.
	sourceFile = naming.LazyRegexp(`\.([cm]?js|tsx?|py|pyc|rb|php|go|java|map)$`)
)

// keyScanBytes is how much of a file is searched for a private key. It allows for a chain of certificates before it.
const keyScanBytes = 16 << 10

// credentialFinder recognizes the files of a directory that appear to hold credentials.
type credentialFinder struct {
	root   string
	git    *gitignore.Matcher
	prefix string // of root within its Git repository
}

// newCredentialFinder reads the .gitignore files above root, which must be absolute.
func newCredentialFinder(root string) *credentialFinder {
	f := &credentialFinder{root: root, git: gitignore.New("")}
	dir := repositoryOf(root)
	if dir == root {
		return f
	}
	rel, _ := filepath.Rel(dir, root) // dir contains root
	for part := range strings.SplitSeq(filepath.ToSlash(rel), "/") {
		f.readGitignore(dir, f.prefix)
		dir = filepath.Join(dir, part)
		f.prefix = path.Join(f.prefix, part)
	}
	if f.git.MatchPath(f.prefix, true) { // that says nothing about its single files
		f.git = gitignore.New("")
	}
	return f
}

// repositoryOf returns the top of the Git repository that contains dir, or else dir.
func repositoryOf(dir string) string {
	for above := dir; above != filepath.Dir(above); above = filepath.Dir(above) {
		if _, err := os.Lstat(filepath.Join(above, ".git")); err == nil {
			return above
		}
	}
	return dir
}

func (f *credentialFinder) readGitignore(dir, scope string) {
	patterns, _ := os.ReadFile(filepath.Join(dir, ".gitignore")) // as in Git, one that cannot be read has no effect
	f.git.AddPatterns(patterns, scope)
}

// enter must be called for a directory before its entries are judged.
func (f *credentialFinder) enter(dir string) {
	f.readGitignore(filepath.Join(f.root, dir), path.Join(f.prefix, dir))
}

// gitPattern returns the line of a .gitignore that keeps the entry out of Git, or "".
func (f *credentialFinder) gitPattern(name string, kind fs.FileMode) string {
	if match := matchDetail(f.git, path.Join(f.prefix, name), kind); match.Ignored {
		return match.Pattern
	}
	return ""
}

// isCredential judges an entry by its name, by the reason for which Git ignores it, and by its content.
func (f *credentialFinder) isCredential(name string, kind fs.FileMode) bool {
	base := path.Base(name)
	// In config/*.js, the directory says nothing about the reason.
	keptPrivate := privatePattern().MatchString(path.Base(strings.TrimRight(f.gitPattern(name, kind), "/*")))
	switch {
	case kind.IsDir():
		return keptPrivate || credentialDir().MatchString(base)
	case credentialFile().MatchString(base):
		return !sampleFile().MatchString(base)
	case !kind.IsRegular(), sourceFile().MatchString(base):
		return keptPrivate
	}
	file, err := os.OpenFile(filepath.Join(f.root, name), openFlags, 0)
	if err != nil {
		return keptPrivate // whoever reads the file reports the error
	}
	defer file.Close()
	start, _ := io.ReadAll(io.LimitReader(file, keyScanBytes))
	isExecutable := strings.HasPrefix(string(start), "\x7fELF") // such as a build's output named auth
	return !isExecutable && (keptPrivate || privateKey().Match(start))
}

func matchDetail(m *gitignore.Matcher, name string, kind fs.FileMode) gitignore.MatchResult {
	if kind.IsDir() {
		name += "/"
	}
	return m.MatchDetail(name)
}

// includes reports whether a line such as "!.env" asks for the entry. One such as "!public/**" does not.
func includes(m *gitignore.Matcher, name string, kind fs.FileMode) bool {
	match := matchDetail(m, name, kind)
	return match.Negate && strings.Trim(path.Base(match.Pattern), "!*") != ""
}
