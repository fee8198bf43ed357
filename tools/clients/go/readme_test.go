package raftcache

// Builds the README's lock and queue, and runs them against the running node.

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// example returns the README's block of code with this name, for the running node.
func example(name string) string {
	_, code, _ := strings.Cut(string(must(os.ReadFile("README.md"))), "```go "+name+"\n")
	code, _, _ = strings.Cut(code, "```")
	address, _, _ := strings.Cut(*liveAddress, ",")
	return regexp.MustCompile(`127\.0\.0\.1:300\d`).ReplaceAllLiteralString(code, address)
}

// compile builds a program, and returns the path of its binary.
func compile(t *testing.T, code string) string {
	folder := t.TempDir()
	source := filepath.Join(folder, "main.go")
	binary := filepath.Join(folder, "example")
	expect(t, "writing the source", os.WriteFile(source, []byte(code), 0o600), nil)
	if output, err := exec.Command("go", "build", "-o", binary, source).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return binary
}

func outputOf(binary string) string { return string(must(exec.Command(binary).Output())) }

func TestTheLockOfTheReadmeHasRisingTokensAndASingleHolder(t *testing.T) {
	cache := liveClient(t, Options{})
	lock := K("report:lock")
	must(cache.Delete(lock))
	program := compile(t, example("lock"))

	var first, second uint64
	must(fmt.Sscanf(outputOf(program), "writing the report with token %d", &first))
	must(fmt.Sscanf(outputOf(program), "writing the report with token %d", &second))
	expect(t, "rising tokens", 0 < first && first < second, true)
	expect(t, "released", must(cache.Exists(lock)), false)

	// Another client gets the lock during the work, as it would after an expiry.
	const takeover = `cache.Set(key, []byte("other"), rc.SetOptions{}); fmt.Printf`
	outputOf(compile(t, strings.Replace(example("lock"), "fmt.Printf", takeover, 1)))
	expect(t, "while it is held", outputOf(program), "")
	expect(t, "the later holder", must(cache.RunCall(0, "GET", lock.Name)), []byte("other"))
	must(cache.Delete(lock))
}

func TestTheWorkerOfTheReadmeHandlesAbandonedAndNewJobs(t *testing.T) {
	const queue, taken, sent = "{mail}:queue", "{mail}:taken:worker-1", "{mail}:sent"
	cache := liveClient(t, Options{})
	must(cache.RunCall(0, "DEL", queue, taken, sent))
	must(cache.RunCall(0, "LPUSH", taken, "{mail}:job:deleted"))
	producer := compile(t, example("producer"))
	outputOf(producer)
	abandoned := must(cache.RunCall(0, "LMOVE", queue, taken, "RIGHT", "LEFT")).([]byte)

	var output strings.Builder
	worker := exec.Command(compile(t, example("worker")))
	worker.Stdout = &output
	worker.Stderr = os.Stderr
	expect(t, "starting the worker", worker.Start(), nil)
	defer worker.Process.Kill()

	outputOf(producer)
	deadline := time.Now().Add(time.Minute)
	for {
		if count := must(cache.Get(K(sent))); count != nil && string(count.Value) == "2" {
			break
		}
		expect(t, "the jobs are handled in time", time.Now().Before(deadline), true)
		time.Sleep(20 * time.Millisecond)
	}

	worker.Process.Kill()
	worker.Wait()
	expect(t, "the mails", output.String(), strings.Repeat("sending mail to ada@example.com\n", 2))
	expect(t, "what is left", must(cache.RunCall(0, "EXISTS", queue, taken, string(abandoned))), int64(0))
}
