// Matches topics by the Sublist of nats-server, without its cache.
//
// usage: sublist FILE BLOCK
//
// FILE has a line for each subscription, an empty line, and a line for each topic. Lines on the input are questions:
//
//	count                  how many matches have all topics together?
//	turn THREADS NANOS     how many nanoseconds of CPU time does a match take? All threads match topics, in blocks
//	                       of BLOCK, until one of them has done so for NANOS.
package main

import (
	"bufio"
	"fmt"
	"os"
	"reflect"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
	"golang.org/x/sys/unix"
)

func main() {
	text, err := os.ReadFile(os.Args[1])
	check(err)
	block, err := strconv.Atoi(os.Args[2])
	check(err)
	subscriptions, topics, _ := strings.Cut(string(text), "\n\n")
	list := server.NewSublistNoCache()
	for subject := range strings.SplitSeq(subscriptions, "\n") {
		insert(list, subject)
	}
	subjects := strings.Split(strings.TrimSpace(topics), "\n")

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var threads, nanos int
		if _, err := fmt.Sscanf(input.Text(), "turn %d %d", &threads, &nanos); err == nil {
			fmt.Println(turn(list, subjects, block, threads, nanos))
		} else {
			fmt.Println(match(list, subjects))
		}
	}
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "sublist:", err)
		os.Exit(1)
	}
}

func turn(list *server.Sublist, subjects []string, block, threads, slot int) float64 {
	var group sync.WaitGroup
	var over atomic.Bool
	each := make([]float64, threads)
	for thread := range threads {
		group.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			nanos, matches := 0, 0
			own := make([]string, block)
			for first := thread * len(subjects) / threads; ; first += block {
				// What has just come from a publisher is in the cache.
				for place := range own {
					own[place] = strings.Clone(subjects[(first+place)%len(subjects)])
				}
				begun := processorNanos()
				match(list, own)
				nanos += processorNanos() - begun
				matches += block
				if nanos >= slot || over.Load() {
					break
				}
			}
			over.Store(true)
			each[thread] = float64(nanos) / float64(matches)
		})
	}
	group.Wait()
	sum := 0.0
	for _, nanos := range each {
		sum += nanos
	}
	return sum / float64(threads)
}

// CPU time of this thread: neither neighbours nor the collector of garbage on other threads count.
func processorNanos() int {
	var time unix.Timespec
	check(unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &time))
	return int(time.Nano())
}

// Matches every subject, and counts what was found.
func match(list *server.Sublist, subjects []string) int {
	found := 0
	for _, subject := range subjects {
		result := list.Match(subject)
		found += len(*(*[]unsafe.Pointer)(unsafe.Add(unsafe.Pointer(result), psubs)))
	}
	return found
}

// Where a result has its subscriptions: neither they nor their type have public names.
var psubs = func() uintptr {
	field, _ := reflect.TypeFor[server.SublistResult]().FieldByName("psubs")
	return field.Offset
}()

func insert(list *server.Sublist, subject string) {
	method := reflect.ValueOf(list).MethodByName("Insert")
	subscription := reflect.New(method.Type().In(0).Elem())
	field := subscription.Elem().FieldByName("subject")
	*(*[]byte)(unsafe.Pointer(field.UnsafeAddr())) = []byte(subject)
	if err, is := method.Call([]reflect.Value{subscription})[0].Interface().(error); is {
		check(fmt.Errorf("%s: %w", subject, err))
	}
}
