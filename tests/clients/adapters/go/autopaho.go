package main

import (
	"context"
	"fmt"
	"net/url"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/paho"
)

// Publish blocks, and its deadline runs while it waits for its turn: a whole flood at once would measure the machine.
const publishesAtOnce = 200

// autopahoClient adapts paho.golang, which speaks MQTT 5.
type autopahoClient struct {
	library *autopaho.ConnectionManager
	qos     byte
	turns   chan struct{}
}

func connectAutopaho(asked job) (client, error) {
	server, err := url.Parse(asked.url)
	if err != nil {
		return nil, err
	}
	onMessage := func(message paho.PublishReceived) (bool, error) {
		fmt.Println("got", string(message.Packet.Payload))
		return true, nil
	}
	library, err := autopaho.NewConnection(context.Background(), autopaho.ClientConfig{
		ServerUrls:            []*url.URL{server},
		SessionExpiryInterval: sessionExpirySeconds,
		OnConnectionUp:        func(*autopaho.ConnectionManager, *paho.Connack) { fmt.Println("connected") },
		ClientConfig: paho.ClientConfig{
			ClientID:          asked.role,
			OnPublishReceived: []func(paho.PublishReceived) (bool, error){onMessage},
		},
	})
	if err != nil {
		return nil, err
	}
	turns := make(chan struct{}, publishesAtOnce)
	return autopahoClient{library, asked.qos, turns}, library.AwaitConnection(context.Background())
}

func (c autopahoClient) subscribe(filter string) error {
	request := paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: filter, QoS: c.qos}}}
	_, err := c.library.Subscribe(context.Background(), &request)
	return err
}

func (c autopahoClient) publish(payload string) {
	c.turns <- struct{}{}
	go func() {
		message := paho.Publish{Topic: topic, QoS: c.qos, Payload: []byte(payload)}
		_, err := c.library.Publish(context.Background(), &message)
		report(payload, err)
		<-c.turns
	}()
}
