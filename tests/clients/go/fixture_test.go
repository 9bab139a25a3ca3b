// Package clients tests the Go client at the cluster that NAMESRV_ADDR names.
package clients

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
	"github.com/google/uuid"
)

const (
	// Number of round-robin sends that reaches every queue and every write front.
	roundSize = 16
	timeout   = 30 * time.Second
	patience  = 90 * time.Second
)

var (
	ctx        = context.Background()
	everything = consumer.MessageSelector{Type: consumer.TAG, Expression: "*"}
)

func init() { rlog.SetLogLevel("error") }

func nameServers() []string { return strings.Split(os.Getenv("NAMESRV_ADDR"), ";") }

// fixture is a test with its own topic, a group of the same name, and a producer.
type fixture struct {
	*testing.T
	topic    string
	producer rocketmq.Producer
}

func setUp(t *testing.T, options ...producer.Option) *fixture {
	t.Parallel()
	f := &fixture{T: t, topic: t.Name() + "-" + uuid.NewString()}
	if output, err := exec.Command("python3", "-m", "harness.admin", f.topic).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	f.producer = f.newProducer(options...)
	return f
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// Retries would hide a write front that fails.
func producerOptions(more ...producer.Option) []producer.Option {
	return append([]producer.Option{
		producer.WithNameServer(nameServers()), producer.WithGroupName(uuid.NewString()),
		producer.WithInstanceName(uuid.NewString()), producer.WithSendMsgTimeout(timeout), producer.WithRetry(0),
	}, more...)
}

func (f *fixture) newProducer(options ...producer.Option) rocketmq.Producer {
	p, err := rocketmq.NewProducer(producerOptions(options...)...)
	f.must(err)
	f.must(p.Start())
	return p
}

func (f *fixture) consumerOptions(more ...consumer.Option) []consumer.Option {
	return append([]consumer.Option{
		consumer.WithNameServer(nameServers()), consumer.WithGroupName(f.topic),
		consumer.WithInstance(uuid.NewString()), consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset),
	}, more...)
}

func round(prefix string) (texts []string) {
	for n := 0; n < roundSize; n++ {
		texts = append(texts, fmt.Sprint(prefix, "-", n))
	}
	return texts
}

// messages returns a round of messages, with prefix as their tag.
func (f *fixture) messages(prefix string) (all []*primitive.Message) {
	for _, text := range round(prefix) {
		all = append(all, primitive.NewMessage(f.topic, []byte(text)).WithTag(prefix))
	}
	return all
}

func (f *fixture) send(batch ...*primitive.Message) {
	f.Helper()
	result, err := f.producer.SendSync(ctx, batch...)
	f.must(err)
	if result.Status != primitive.SendOK {
		f.Fatal(result)
	}
}

func (f *fixture) sendRound(prefix string, changes ...func(*primitive.Message)) {
	f.Helper()
	for _, message := range f.messages(prefix) {
		for _, change := range changes {
			change(message)
		}
		f.send(message)
	}
}

// inbox gathers bodies from many goroutines.
type inbox struct {
	sync.Mutex
	texts []string
}

func (i *inbox) add(body []byte) {
	i.Lock()
	defer i.Unlock()
	i.texts = append(i.texts, string(body))
}

func (i *inbox) with(prefix string) (texts []string) {
	i.Lock()
	defer i.Unlock()
	for _, text := range i.texts {
		if strings.HasPrefix(text, prefix) {
			texts = append(texts, text)
		}
	}
	return texts
}

type handler func(*primitive.MessageExt) consumer.ConsumeResult

func succeed(*primitive.MessageExt) consumer.ConsumeResult { return consumer.ConsumeSuccess }

// listen starts a push consumer. The inbox collects the successfully consumed messages.
func (f *fixture) listen(selector consumer.MessageSelector, handle handler, options ...consumer.Option) *inbox {
	done := new(inbox)
	c, err := rocketmq.NewPushConsumer(f.consumerOptions(options...)...)
	f.must(err)
	f.must(c.Subscribe(f.topic, selector, func(ctx context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		if concurrently, ok := primitive.GetConcurrentlyCtx(ctx); ok {
			concurrently.DelayLevelWhenNextConsume = 1
		}
		result := handle(messages[0])
		if result == consumer.ConsumeSuccess {
			done.add(messages[0].Body)
		}
		return result, nil
	}))
	f.must(c.Start())
	return done
}

func (f *fixture) deadLetters() *inbox {
	dead := &fixture{T: f.T, topic: "%DLQ%" + f.topic}
	return dead.listen(everything, succeed, consumer.WithGroupName(uuid.NewString()))
}

func (f *fixture) eventually(want any, look func() any) {
	f.Helper()
	deadline := time.Now().Add(patience)
	for got := look(); !reflect.DeepEqual(got, want); got = look() {
		if time.Now().After(deadline) {
			f.Fatalf("got %v, want %v", got, want)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func setOf(texts []string) map[string]bool {
	set := map[string]bool{}
	for _, text := range texts {
		set[text] = true
	}
	return set
}

// await waits until the inbox has these rounds, each message at least once, and nothing else.
func (f *fixture) await(i *inbox, prefixes ...string) {
	f.Helper()
	var want []string
	for _, prefix := range prefixes {
		want = append(want, round(prefix)...)
	}
	f.eventually(setOf(want), func() any { return setOf(i.with("")) })
}
