// Leases takes the lead of shards by leader election of Kubernetes, one Lease each. Its times keep the proportions of
// client-go's own examples and of Kubernetes' components: 15, 10 and 2 s.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
)

func main() {
	kubeconfig := flag.String("kubeconfig", "", "how to reach the API server")
	namespace := flag.String("namespace", "default", "where the Leases are")
	name := flag.String("name", "", "who leads")
	shards := flag.Int("shards", 1, "number of Leases")
	lease := flag.Duration("lease", 15*time.Second, "how long a Lease lasts")
	flag.Parse()
	config, err := clientcmd.BuildConfigFromFlags("", *kubeconfig)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	config.QPS = -1 // many Leases share this client
	client := kubernetes.NewForConfigOrDie(config)
	var all sync.WaitGroup
	for shard := range *shards {
		all.Go(func() {
			for {
				lead(client, *namespace, fmt.Sprintf("shard-%d", shard), *name, *lease)
			}
		})
	}
	all.Wait()
}

func lead(client kubernetes.Interface, namespace, shard, name string, lease time.Duration) {
	lock := &resourcelock.LeaseLock{
		LeaseMeta:  metav1.ObjectMeta{Namespace: namespace, Name: shard},
		Client:     client.CoordinationV1(),
		LockConfig: resourcelock.ResourceLockConfig{Identity: name},
	}
	leaderelection.RunOrDie(context.Background(), leaderelection.LeaderElectionConfig{
		Lock:          lock,
		LeaseDuration: lease,
		RenewDeadline: lease * 10 / 15,
		RetryPeriod:   lease * 2 / 15,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(context.Context) { fmt.Println(time.Now().UnixMilli(), "starts", shard) },
			OnStoppedLeading: func() { fmt.Println(time.Now().UnixMilli(), "stops", shard) },
		},
	})
}
